"""Uses Bugsink through its own pages and API, in this process, while its worker runs: python3 bugsink_round.py ROUND.

Each round adds projects, sends events to old and new ones, and prints one line of JSON for each result.
"""
import glob
import json
import random
import sys
import time
import uuid

import django

number = int(sys.argv[1])
django.setup()

from django.apps import apps
from django.contrib.auth import get_user_model
from django.db import IntegrityError
from django.db.models import Sum
from django.test import Client
from events.models import Event
from issues.models import Issue
from projects.models import Project, ProjectMembership
from teams.models import Team


def tell(name, result):
    print(json.dumps({"name": name, "result": result}), flush=True)


def send(project, kind):
    event = {
        "event_id": uuid.uuid4().hex,
        "timestamp": "2026-01-01T00:00:00Z",
        "platform": "python",
        "release": f"1.{number}.0",
        "tags": {"color": random.choice(["red", "green"])},
        "exception": {"values": [{"type": f"Fault{kind}", "value": "it broke"}]},
    }
    path = f"/api/{project.id}/store/?sentry_key={project.sentry_key.hex}"
    return client.post(path, event, content_type="application/json").status_code


def wait_for_worker():
    deadline = time.monotonic() + 900
    while glob.glob("*.pending"):
        assert time.monotonic() < deadline, "the worker hasn't finished its tasks"
        time.sleep(0.1)


def size_of(model):
    """Hourly counters are added up, because an hour may end while only one installation is still digesting."""
    if model.__name__.endswith("PerHour"):
        return model.objects.aggregate(events=Sum("count"))["events"]
    return model.objects.count()


random.seed(number)
user = get_user_model().objects.create_superuser(f"admin{number}@example.com")
team = Team.objects.create(name=f"Team {number}")
for at in range(6 if number == 1 else 2):
    made = Project.objects.create(name=f"Project {number:02}.{at}", team=team, retention_max_event_count=10)
    ProjectMembership.objects.create(project=made, user=user, accepted=True)
client = Client()
client.force_login(user)

projects = list(Project.objects.filter(is_deleted=False).order_by("name"))
projects = random.sample(projects[:-2], 2) + projects[-2:] if number > 1 else projects
for project in projects:
    tell(f"events for {project.name}", [send(project, at % 3) for at in range(6)])
wait_for_worker()
for project in projects:
    issues = list(Issue.objects.filter(project=project).order_by("digest_order"))
    tell(f"issues of {project.name}", [(each.calculated_type, each.digested_event_count, each.is_resolved) for each in issues])
    page = f"/issues/issue/{issues[0].id}"
    paths = [f"/issues/{project.id}/", f"/issues/{project.id}/all/?q=color:red", f"{page}/event/last/", f"{page}/tags/"]
    tell(f"pages of {project.name}", [client.get(path).status_code for path in paths + [f"{page}/events/", f"{page}/history/"]])
    resolved = client.post(f"/issues/{project.id}/", {"issue_ids[]": [issues[1].id], "action": "resolved_next"})
    tell(f"an issue of {project.name} is resolved", resolved.status_code)
tell("the list of projects", client.get("/projects/", follow=True).status_code)

first = Issue.objects.filter(project=projects[0]).earliest("digest_order")
refusals = []
for project in projects:
    try:
        Issue.objects.create(id=first.id, project=project, digest_order=999, first_seen=first.first_seen,
                             last_seen=first.last_seen, digested_event_count=0)
    except IntegrityError as error:
        refusals.append(error.__cause__.diag.constraint_name)
tell("an id is unique over all projects", refusals)

Issue.objects.filter(project=projects[-2]).latest("digest_order").delete_deferred()
projects[-1].delete_deferred()
wait_for_worker()
tell("events of each project", [Event.objects.filter(project_id=project.id).count() for project in projects[:-1]])
owners = ("events", "issues", "projects", "releases", "tags", "teams")
tell("rows", {each._meta.label: size_of(each) for each in apps.get_models() if each._meta.app_label in owners})
