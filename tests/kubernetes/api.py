"""A small client for the Kubernetes API. Polling with kubectl would use most of a core."""

import http.client
import json
import ssl
from contextlib import closing

PORT = 14443


class ApiError(Exception):
    def __init__(self, status, message):
        super().__init__(f"HTTP {status}: {message}")
        self.status = status


class Api:
    """Objects are dictionaries. To identify an object, pass any version of it."""

    def __init__(self, certificate, token):
        self.context = ssl.create_default_context(cafile=certificate)
        self.headers = {"Authorization": f"Bearer {token}"}

    def connect(self):
        return http.client.HTTPSConnection("127.0.0.1", PORT, context=self.context, timeout=120)

    def request(self, method, path, body=None, connection=None):
        if connection is None:
            with closing(self.connect()) as connection:
                return self.request(method, path, body, connection)
        media = "application/merge-patch+json" if method == "PATCH" else "application/json"
        content = None if body is None else json.dumps(body).encode()
        connection.request(method, path, content, self.headers | {"Content-Type": media})
        response = connection.getresponse()
        text = response.read().decode()
        if response.status >= 300:
            raise ApiError(response.status, f"{method} {path}: {text[:1500]}")
        return json.loads(text) if "json" in response.getheader("Content-Type", "") else text

    def is_ready(self):
        try:
            return self.request("GET", "/readyz") == "ok"
        except (OSError, ApiError):
            return False

    def create(self, item, connection=None):
        path = collection(item["apiVersion"], item["kind"], item["metadata"].get("namespace"))
        return self.request("POST", f"{path}?fieldValidation=Strict", item, connection)

    def get(self, item):
        """Returns the current version of an object, or None if it does not exist."""
        try:
            return self.request("GET", path_of(item))
        except ApiError as error:
            if error.status != 404:
                raise
            return None

    def list(self, version, kind, namespace=None, query=""):
        items = self.request("GET", f"{collection(version, kind, namespace)}?{query}")["items"]
        return [item | {"apiVersion": version, "kind": kind} for item in items]

    def patch(self, item, changes, subresource="", connection=None):
        return self.request("PATCH", f"{path_of(item)}/{subresource}".rstrip("/"), changes, connection)

    def delete(self, item, **options):
        """Deletes an object, if it exists, and its dependents."""
        try:
            self.request("DELETE", path_of(item), {"propagationPolicy": "Background"} | options)
        except ApiError as error:
            if error.status != 404:
                raise


def resource(version, kind, name, namespace=None, metadata=None, **fields):
    names = {"name": name} | ({"namespace": namespace} if namespace else {})
    return {"apiVersion": version, "kind": kind, "metadata": names | (metadata or {}), **fields}


def plural(kind):
    name = kind.lower()
    return f"{name[:-1]}ies" if name.endswith("y") else f"{name}es" if name.endswith("s") else f"{name}s"


def collection(version, kind, namespace=None):
    scope = f"/namespaces/{namespace}" if namespace else ""
    return f"/{'api' if version == 'v1' else 'apis'}/{version}{scope}/{plural(kind)}"


def path_of(item):
    metadata = item["metadata"]
    return f"{collection(item['apiVersion'], item['kind'], metadata.get('namespace'))}/{metadata['name']}"


def condition(item, name):
    """Returns a condition from an object's status, or an empty dictionary."""
    return next((found for found in item.get("status", {}).get("conditions", []) if found["type"] == name), {})
