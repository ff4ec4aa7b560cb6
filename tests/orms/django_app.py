"""An application with several tenants, in Django. Usage: django_app.py URL setup|operate

"operate" prints a line of JSON for each operation. No result has an id, because shards draw other ones.
"""
import json
import sys
from urllib.parse import parse_qs, unquote, urlparse

import django
from django.conf import settings

url = urlparse(sys.argv[1])
settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": url.path[1:],
            "USER": url.username,
            "PASSWORD": unquote(url.password or ""),
            "HOST": parse_qs(url.query).get("host", [url.hostname])[0],
            "PORT": url.port,
        }
    },
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    USE_TZ=True,
)
django.setup()

from django.core.paginator import Paginator
from django.db import DatabaseError, connection, migrations, models, transaction
from django.db.migrations.state import ProjectState
from django.db.models import CASCADE, PROTECT, SET_NULL, Count, Exists, F, Max, OuterRef, Q, Subquery, Sum, Window
from django.db.models.functions import Rank

state = ProjectState()


def migrate(*operations, runs=True):
    """Gives a function that finds the models as they are afterwards."""
    global state
    migration = migrations.Migration("next", "shop")
    migration.operations = list(operations)
    if runs:
        with transaction.atomic(), connection.schema_editor(atomic=False) as editor:
            state = migration.apply(state.clone(), editor)
    else:
        state = migration.mutate_state(state)
    return lambda name: state.apps.get_model("shop", name)


def model(name, options=None, /, **fields):
    return migrations.CreateModel(name, [("id", models.BigAutoField(primary_key=True)), *fields.items()], options)


def text(**more):
    return models.CharField(max_length=40, **more)


def refers(to, on_delete=CASCADE, **more):
    return models.ForeignKey(f"shop.{to}", on_delete, **more)


named = migrate(
    model("Plan", name=text(unique=True)),
    model("Org", name=text(unique=True)),
    model("Project", org=refers("Org"), plan=refers("Plan", PROTECT), slug=text(unique=True), budget=models.IntegerField(default=0)),
    model(
        "Task",
        {"unique_together": {("project", "title")}},
        org=refers("Org"),
        project=refers("Project", related_name="tasks"),
        parent=refers("Task", SET_NULL, null=True, related_name="children"),
        title=text(),
        hours=models.IntegerField(default=1),
        data=models.JSONField(default=dict),
    ),
    model("Brief", org=refers("Org"), project=models.OneToOneField("shop.Project", CASCADE), body=text()),
    runs=sys.argv[2] == "setup",
)
Plan, Org, Project, Task, Brief = map(named, ["Plan", "Org", "Project", "Task", "Brief"])

if sys.argv[2] == "setup":
    plan = Plan.objects.create(name="free")
    for n in range(6):
        org = Org.objects.create(name=f"org{n}")
        for letter in "ab":
            project = Project.objects.create(org=org, plan=plan, slug=f"{letter}{n}", budget=n)
            first = Task.objects.create(org=org, project=project, title=f"first {letter}{n}", hours=n)
            Task.objects.create(org=org, project=project, title=f"second {letter}{n}", parent=first)
            Brief.objects.create(org=org, project=project, body=f"about {letter}{n}")
    sys.exit()

orgs = list(Org.objects.order_by("name"))


def outcome(work, *arguments):
    try:
        return work(*arguments)
    except DatabaseError as error:
        cause = error.__cause__
        return {"error": getattr(cause, "sqlstate", None), "constraint": cause and cause.diag.constraint_name, "message": str(error).split("\n")[0]}
    except Exception as error:
        return {"error": type(error).__name__, "message": str(error)}


def once(work):
    print(json.dumps({"name": work.__name__, "result": outcome(work)}, default=str), flush=True)


def for_each_tenant(work):
    def results():
        projects = [Project.objects.get(org=org, slug__startswith="a") for org in orgs]
        return [outcome(work, project, Task.objects.get(org=project.org_id, title=f"first {project.slug}")) for project in projects]

    results.__name__ = work.__name__
    once(results)


def titles(tasks):
    return sorted(task.title for task in tasks)


def new_task(project, title, **more):
    return Task(org_id=project.org_id, project=project, title=title, **more)


@for_each_tenant
def get_by_id(project, task):
    return Task.objects.get(pk=task.pk).title, Project.objects.get(slug=project.slug).budget, Task.objects.filter(pk=-1).first()


@for_each_tenant
def related_objects(project, task):
    return task.project.slug, task.org.name, project.brief.body, titles(project.tasks.all()), titles(task.children.all())


@for_each_tenant
def count_and_exists(project, task):
    return project.tasks.count(), project.tasks.exists(), Task.objects.filter(pk=task.pk).exists()


@for_each_tenant
def save_all_columns(project, task):
    task.hours, task.data = task.hours + 1, {"saved": True}
    task.save()
    task.refresh_from_db()
    return task.hours, task.data


@for_each_tenant
def save_some_columns(project, task):
    task.hours = F("hours") + 1
    task.save(update_fields=["hours"])
    return Task.objects.get(pk=task.pk).hours


@for_each_tenant
def save_tenant(project, task):
    org = project.org
    org.save()
    return org.name


@for_each_tenant
def save_with_own_id(project, task):
    new_task(project, "given", pk=1_000_000 + project.budget).save()
    return Task.objects.get(pk=1_000_000 + project.budget).project.slug


@for_each_tenant
def select_for_update(project, task):
    with transaction.atomic():
        locked = Task.objects.select_for_update().get(pk=task.pk)
        locked.hours += 1
        locked.save()
        return locked.hours, Project.objects.select_for_update(nowait=True).get(slug=project.slug).slug


@for_each_tenant
def select_for_update_with_joins(project, task):
    with transaction.atomic():
        locked = Task.objects.select_for_update().select_related("project__plan", "org").get(pk=task.pk)
        return locked.project.plan.name, locked.org.name


@for_each_tenant
def take_from_queue(project, task):
    with transaction.atomic():
        return project.tasks.select_for_update(skip_locked=True).order_by("title").first().title


@for_each_tenant
def get_or_create(project, task):
    return [Task.objects.get_or_create(project=project, title="maybe", defaults={"org": project.org})[1] for _ in range(2)]


@for_each_tenant
def update_or_create(project, task):
    defaults = {"org": project.org, "plan": project.plan, "budget": 7}
    return [Project.objects.update_or_create(slug=f"c{project.slug}", defaults=defaults)[1] for _ in range(2)]


@for_each_tenant
def newest_by_id(project, task):
    new_task(project, "one").save()
    Task.objects.bulk_create([new_task(project, "two"), new_task(project, "three")])
    new_task(project, "four").save()
    return project.tasks.filter(pk__lt=1_000_000).last().title


@for_each_tenant
def upsert_by_id(project, task):
    task.hours = 50
    Task.objects.bulk_create([task], update_conflicts=True, unique_fields=["id"], update_fields=["hours"])
    return Task.objects.get(pk=task.pk).hours


@for_each_tenant
def upsert_by_unique_columns(project, task):
    rows = [new_task(project, task.title, hours=60), new_task(project, "upserted")]
    Task.objects.bulk_create(rows, update_conflicts=True, unique_fields=["project", "title"], update_fields=["hours"])
    return sorted(project.tasks.values_list("title", "hours"))


@for_each_tenant
def ignore_conflicts(project, task):
    rows = [Project(org=project.org, plan=project.plan, slug=slug) for slug in ["b0", "b1", f"d{project.slug}"]]
    Project.objects.bulk_create(rows, ignore_conflicts=True)
    return sorted(Project.objects.filter(org=project.org).values_list("slug", flat=True))


@for_each_tenant
def fails_for_taken_value(project, task):
    Project.objects.create(org=project.org, plan=project.plan, slug="b1")


@for_each_tenant
def fails_for_missing_parent(project, task):
    Task.objects.create(org=project.org, project_id=-1, title="lost")


@for_each_tenant
def roll_back_to_savepoint(project, task):
    with transaction.atomic():
        Task.objects.filter(pk=task.pk).update(hours=3)
        failed = outcome(transaction.atomic(lambda: new_task(project, task.title).save()))
        return failed["error"], Task.objects.get(pk=task.pk).hours


@for_each_tenant
def insert_child_before_parent(project, task):
    with transaction.atomic():
        Task.objects.create(org=project.org, project_id=2_000_000 + project.budget, title="early")
        return Project.objects.create(pk=2_000_000 + project.budget, org=project.org, plan=project.plan, slug=f"e{project.slug}").tasks.count()


@for_each_tenant
def update_through_join(project, task):
    return Task.objects.filter(project__slug=project.slug, parent__isnull=False).update(hours=F("hours") + 2)


@for_each_tenant
def joins_of_one_tenant(project, task):
    tasks = Task.objects.filter(org=project.org).select_related("project__brief", "parent").order_by("title", "project__slug")[:4]
    return [(each.title, each.project.slug, each.parent and each.parent.title) for each in tasks]


@once
def annotate_whole_objects():
    return [(each.slug, each.n, each.total) for each in Project.objects.annotate(n=Count("tasks"), total=Sum("tasks__hours")).order_by("slug")]


@once
def annotate_over_two_joins():
    return list(Org.objects.annotate(n=Count("project__tasks", distinct=True)).filter(n__gt=1).order_by("name").values_list("name", "n"))


@once
def aggregate():
    return Task.objects.aggregate(Count("id"), Sum("hours"), Max("title"), Count("project", distinct=True))


@once
def subqueries():
    own = Task.objects.filter(project=OuterRef("pk"))
    projects = Project.objects.annotate(top=Subquery(own.order_by("-hours", "title").values("title")[:1])).filter(Exists(own))
    return sorted(projects.values_list("slug", "top"))


@once
def exclude_and_distinct():
    return [each.slug for each in Project.objects.exclude(tasks__hours__gt=2).filter(Q(budget=7) | Q(brief__isnull=False)).distinct().order_by("slug")]


@once
def window():
    return sorted(Task.objects.annotate(place=Window(Rank(), partition_by="project", order_by="title")).values_list("project__slug", "title", "place"))


@once
def prefetch_related():
    return [(each.slug, titles(each.tasks.all())) for each in Project.objects.prefetch_related("tasks").order_by("slug")]


@once
def paginate():
    page = Paginator(Task.objects.select_related("project").order_by("project__slug", "title"), 7).page(3)
    return page.paginator.count, [(each.project.slug, each.title) for each in page]


@once
def iterate():
    return titles(Task.objects.iterator(chunk_size=5))


@once
def in_bulk():
    return titles(Task.objects.in_bulk(list(Task.objects.filter(title__startswith="second").values_list("pk", flat=True))).values())


@once
def bulk_create_for_all_tenants():
    made = Task.objects.bulk_create([new_task(each, "bulk") for each in Project.objects.order_by("slug")])
    return [Task.objects.get(pk=each.pk).project.slug for each in made]


@once
def bulk_update():
    tasks = list(Task.objects.filter(title="bulk"))
    for task in tasks:
        task.hours = 9
    return Task.objects.bulk_update(tasks, ["org", "hours"]), Task.objects.filter(hours=9).count()


@once
def lock_rows_of_all_tenants():
    with transaction.atomic():
        return titles(Task.objects.select_for_update().filter(title="bulk"))


@for_each_tenant
def delete_and_set_null(project, task):
    return Task.objects.get(org=project.org, title=f"first b{project.budget}").delete(), Task.objects.get(title=f"second b{project.budget}").parent_id


@for_each_tenant
def delete_with_children(project, task):
    return Project.objects.get(slug=f"b{project.budget}").delete()


@once
def delete_tenant():
    return orgs.pop().delete()


def first_tasks():
    return named("Task").objects.filter(title__startswith="first").order_by("title")


@once
def add_foreign_key():
    migrate(migrations.AddField("Task", "moved_from", refers("Project", SET_NULL, null=True, related_name="former")))
    return first_tasks().update(moved_from=F("project")), [each.moved_from.slug for each in first_tasks()]


@once
def add_unique_field():
    migrate(migrations.AddField("Task", "code", text(null=True, unique=True)))
    return [outcome(lambda: named("Task").objects.filter(pk=each.pk).update(code="x")) for each in first_tasks()]


@once
def add_model_with_tenant():
    migrate(model("Label", org=refers("Org"), name=text()), model("Entry", org=refers("Org"), task=refers("Task"), minutes=models.IntegerField()))
    return [named("Entry").objects.create(org=each.org, task=each, minutes=5).task.title for each in first_tasks()]


@once
def add_model_without_tenant():
    migrate(model("Comment", task=refers("Task", related_name="comments"), body=text()))
    for task in first_tasks():
        task.comments.create(body=task.title).save()
    return [[each.body for each in task.comments.all()] for task in first_tasks()]


@once
def add_many_to_many():
    migrate(migrations.AddField("Task", "labels", models.ManyToManyField("shop.Label")))
    for task in first_tasks():
        red, blue, green = [named("Label").objects.create(org=task.org, name=name) for name in ["red", "blue", "green"]]
        task.labels.add(red, blue)
        task.labels.add(red)
        task.labels.set([blue, green])
    return [sorted(each.name for each in task.labels.all()) for task in first_tasks().prefetch_related("labels")]


@once
def change_rows_and_columns_at_once():
    def save_all(apps, editor):
        for task in apps.get_model("shop", "Task").objects.filter(title="bulk"):
            task.save()

    migrate(migrations.RunPython(save_all), migrations.RenameField("Task", "hours", "effort"), migrations.AlterField("Task", "title", models.TextField()))
    return named("Task").objects.aggregate(Sum("effort"))


@once
def make_foreign_key_optional():
    migrate(migrations.AlterField("Task", "project", refers("Project", SET_NULL, null=True, related_name="tasks")))
    return named("Project").objects.get(slug="a1").delete()


@once
def remove_fields_and_models():
    migrate(migrations.RemoveField("Task", "moved_from"), migrations.DeleteModel("Brief"), migrations.RenameModel("Project", "Board"))
    return sorted(connection.introspection.table_names()), [each.project and each.project.slug for each in first_tasks()]
