/** What our runs of pytest have in common. */

/**
 * A plugin of pytest: which tests are this run's, one line of JSON for each, and an end to one that hangs. What a
 * failed test has said ends with the database's first error, if that was the cause.
 */
export const pytestPlugin = `
import json, os, signal, pytest
out = open(os.environ["JUDGE_RESULTS"], "a")
own = json.loads(os.environ.get("JUDGE_OWN_SESSIONS", "[]"))
wanted = os.environ.get("JUDGE_RUN") == "own"
@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    items[:] = [i for i in items if (i.nodeid.split("[")[0].removeprefix("tests/") in own) == wanted]
    most, tests = int(os.environ.get("JUDGE_VARIANTS", 0)), {}
    for item in items: tests.setdefault(item.nodeid.split("[")[0], []).append(item)
    if most: items[:] = [i for each in tests.values() for i in each[::-(-len(each) // most)]]
@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item, call):
    report, error = (yield).get_result(), call.excinfo and call.excinfo.value
    report.cause = ""
    while error is not None:
        if getattr(error, "sqlstate", None):
            report.cause = "\\nSQLSTATE %s: %s" % (error.sqlstate, str(error).partition("\\n")[0])
        error = error.__context__
def pytest_runtest_logreport(report):
    if report.when == "call" or report.outcome != "passed":
        outcome = {"passed": "ok"}.get(report.outcome, report.outcome)
        out.write(json.dumps([report.nodeid, outcome, report.longreprtext + getattr(report, "cause", "") if outcome == "failed" else ""]) + "\\n")
        out.flush()
def expired(number, frame): raise TimeoutError("no end after 60 s")
signal.signal(signal.SIGALRM, expired)
@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_call(item):
    signal.alarm(60)
    yield
    signal.alarm(0)
`;
