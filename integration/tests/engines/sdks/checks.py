"""How a program tells which of its checks are well: a line each, and 1 as its exit code if one is not."""

import sys
import time
import traceback
from collections.abc import Callable
from typing import TypeVar

from docker.errors import APIError

Check = Callable[..., None]
Found = TypeVar("Found")

CHECKS: list[Check] = []
SOON = 60


def check(function: Check) -> Check:
    CHECKS.append(function)
    return function


def equal(found: object, wanted: object) -> None:
    assert found == wanted, f"found {found!r}, wanted {wanted!r}"


def refused(status: int, text: str, function: Callable[..., object], *arguments: object, **named: object) -> APIError:
    """The API's error that this call must end with."""
    try:
        found = function(*arguments, **named)
    except APIError as error:
        equal(error.response.status_code, status)
        assert text in error.explanation, f"{error.explanation!r} lacks {text!r}"
        return error
    raise AssertionError(f"{found!r} instead of {status}")


def until(what: str, probe: Callable[[], Found]) -> Found:
    end = time.monotonic() + SOON
    while True:
        found = probe()
        if found:
            return found
        assert time.monotonic() < end, f"no {what} after {SOON} s"
        time.sleep(0.05)


def run(give: Callable[[], tuple[object, ...]] = tuple, mend: Check = lambda *_: None) -> None:
    """Runs each check with what `give` makes for it; after one that failed `mend` removes what it left."""
    failed = 0
    for function in CHECKS:
        begun = time.monotonic()
        given = give()
        try:
            function(*given)
            print(f"ok      {function.__name__} ({time.monotonic() - begun:.1f} s)", flush=True)
        except Exception:
            failed = 1
            print(f"FAILED  {function.__name__}\n{traceback.format_exc()}", flush=True)
            mend(*given)
    sys.exit(failed)
