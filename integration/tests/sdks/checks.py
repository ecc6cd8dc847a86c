"""How a program tells which of its checks are well: a line each, and 1 as its exit code if one is not."""

import sys
import time
import traceback

from docker.errors import APIError

CHECKS = []
SOON = 60


def check(function):
    CHECKS.append(function)
    return function


def equal(found, wanted):
    assert found == wanted, f"found {found!r}, wanted {wanted!r}"


def refused(status, text, function, *arguments, **named):
    """The API's error that this call must end with."""
    try:
        found = function(*arguments, **named)
    except APIError as error:
        equal(error.response.status_code, status)
        assert text in error.explanation, f"{error.explanation!r} lacks {text!r}"
        return error
    raise AssertionError(f"{found!r} instead of {status}")


def until(what, probe):
    end = time.monotonic() + SOON
    while True:
        found = probe()
        if found:
            return found
        assert time.monotonic() < end, f"no {what} after {SOON} s"
        time.sleep(0.05)


def run(give=tuple, mend=lambda *_: None):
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
