"""A namespace with its own journal, in which a test runs its workloads."""

import shlex
from pathlib import Path

from journal import Journal
from manifests import DRA, DRIVER, JOURNALS

from api import collection, condition, resource
from dev.testbed import output, wait


class Team:
    """Methods select pods by a prefix of their names."""

    def __init__(self, rowen, name):
        self.rowen, self.api, self.name = rowen, rowen.kubernetes.api, name
        self.objects, self.slurm_jobs = [], []
        directory = Path(JOURNALS, name)
        directory.mkdir(parents=True)
        self.journal = Journal(directory)
        self.api.create(resource("v1", "Namespace", name))
        wait("the service account", lambda: self.api.list("v1", "ServiceAccount", name), pause_s=0.05)

    def create(self, item):
        self.objects.append(self.api.create(item | {"metadata": item["metadata"] | {"namespace": self.name}}))
        return self.objects[-1]

    def start(self, item, pods=1):
        """Creates a workload, and waits for its processes."""
        created = self.create(item)
        self.journal.started(item["metadata"]["name"], pods)
        return created

    def sbatch(self, name, gpus, *options, ticks=0):
        script = f"#!/bin/sh\nexec {shlex.join(self.journal.command(name, ticks))}\n"
        words = ["--parsable", f"--job-name={name}", f"--gres=gpu:{gpus}", f"--chdir={self.rowen.directory}", *options]
        self.slurm_jobs.append(output(self.rowen.directory / "slurm/sbatch", *words, env=self.rowen.env, stdin=script))
        return self.slurm_jobs[-1]

    def limit_devices(self, count):
        return self.limit(f"{DRIVER}.deviceclass.resource.k8s.io/devices", count)

    def limit_claims(self, count):
        """Rowen does not predict this quota, so it is exceeded only when pods are bound."""
        return self.limit("count/resourceclaims.resource.k8s.io", count)

    def limit(self, name, count):
        hard = {name: str(count)}
        quota = self.create(resource("v1", "ResourceQuota", "gpus", spec={"hard": hard}))
        wait("the quota to apply", lambda: self.api.get(quota)["status"].get("used"))
        return quota

    def pods(self, prefix=""):
        return [pod for pod in self.api.list("v1", "Pod", self.name) if pod["metadata"]["name"].startswith(prefix)]

    def bound(self, prefix=""):
        return [pod for pod in self.pods(prefix) if pod["spec"].get("nodeName")]

    def events(self, prefix, reason):
        events = self.api.list("v1", "Event", self.name, f"fieldSelector=reason={reason}")
        return [event["message"] for event in events if event["involvedObject"]["name"].startswith(prefix)]

    def waiting(self, prefix, word=""):
        """Waits for an event and a condition that contain `word`, and checks that none of the pods is bound."""

        def is_explained():
            assert not self.bound(prefix), f"{prefix} was bound"
            conditions = [condition(pod, "PodScheduled") for pod in self.pods(prefix)]
            messages = [found.get("message", "") for found in conditions if found.get("status") == "False"]
            sources = (messages, self.events(prefix, "FailedScheduling"))
            return all(any(word.lower() in text.lower() for text in texts) for texts in sources)

        wait(f"{prefix} to wait because of {word!r}", is_explained, 30)

    def job_ids(self, prefix=""):
        return {pod["metadata"]["annotations"]["rowen.dev/job"] for pod in self.bound(prefix)}

    def job(self, prefix=""):
        """Returns the Rowen job to which all these pods belong."""
        (job,) = self.job_ids(prefix)
        return self.rowen.get(f"jobs/{job}")

    def succeeded(self, job):
        wait("the Job to complete", lambda: condition(self.api.get(job), "Complete"))

    def describe(self):
        """Prints the state of the namespace, which pytest shows if the test fails."""
        for event in self.api.list("v1", "Event", self.name):
            if event["reason"] not in ("Pulled", "Created", "Started", "SuccessfulCreate"):
                print("event:", event["involvedObject"]["name"], event["reason"], event["message"])
        for pod in self.pods():
            print("pod:", pod["metadata"]["name"], pod["status"]["phase"], pod["spec"].get("nodeName"))
        for job in self.rowen.jobs():
            print("job:", job["id"], job["spec"]["name"], job["state"], job["reason"])
        print(*self.journal.runs(), sep="\n")

    def delete_workloads(self):
        for item in self.objects:
            self.api.delete(item)
        self.api.request("DELETE", collection("v1", "Pod", self.name))
        if active := [job["id"] for job in self.rowen.jobs() if str(job["id"]) in self.slurm_jobs]:
            self.rowen.run("cancel", *active)
        self.journal.finish("")
        wait("the pods to disappear", lambda: not self.pods())
        wait("the claims to disappear", lambda: not self.api.list(DRA, "ResourceClaim", self.name))
