"""A print shop: customers order prints of the designs that they upload."""

RELEASE = 1
