"""Runs what Peewee's runtests.py runs, and writes a line [name, outcome, detail] for each test to JUDGE_RESULTS."""
import json, os, signal, sys, traceback, unittest
import runtests
from tests.base import db


def cause(error):
    """The database's first error, as in pytest.ts."""
    found = ""
    while error is not None:
        code = getattr(error, "pgcode", None) or getattr(error, "sqlstate", None)
        if code:
            found = "\nSQLSTATE %s: %s" % (code, error.diag.message_primary)
        error = error.__context__
    return found


def expired(number, frame):
    raise TimeoutError("no end after 60 s")


class Result(unittest.TestResult):
    out = open(os.environ["JUDGE_RESULTS"], "w")
    last = None

    def note(self, test, outcome, detail=""):
        # A test's first failure counts, not that of its tearDown().
        if test is not self.last:
            print(json.dumps([test.id().removeprefix("tests."), outcome, detail]), file=self.out, flush=True)
        self.last = test

    def startTest(self, test):
        signal.alarm(60)

    def stopTest(self, test):
        # A test that is refused may leave a transaction open, and all later ones would fail in their setUp().
        if db.in_transaction():
            db.connection().close()
            db._state.reset()

    def addSuccess(self, test):
        self.note(test, "ok")

    def addSkip(self, test, reason):
        self.note(test, "skipped")

    def addError(self, test, error):
        self.note(test, "failed", "".join(traceback.format_exception(*error)) + cause(error[1]))

    addFailure = addError


signal.signal(signal.SIGALRM, expired)
runtests.collect_tests(sys.argv[1:]).run(Result())
