"""Runs the conformance test of databases, and a backup and its restore, on real servers on loopback ports.

Usage: providers.py DIRECTORY [seaweedfs] [minio] [azurite], where DIRECTORY holds a build of highwater with the feature
s3. Needs `weed`, `minio` and `azurite-blob`.
"""

import base64
import hmac
import os
import shutil
import sys
import tempfile
from contextlib import ExitStack
from email.utils import formatdate
from pathlib import Path

from services import ACCESS_KEY, CURL, SECRET, Seaweed, Server, free_ports, get, run, running, wait_for

BUILT = Path(sys.argv[1]).resolve()
CONFORMANCE = Path(__file__).resolve().parents[2] / "crates/cli/tests/hosts/bucket_conformance.py"


def seaweedfs(folder: Path, stack: ExitStack) -> str:
    Seaweed(folder, stack).create("bucket")
    return "s3://bucket"


def minio(folder: Path, stack: ExitStack) -> str:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    os.environ.update(MINIO_ROOT_USER=ACCESS_KEY, MINIO_ROOT_PASSWORD=SECRET, MINIO_BROWSER="off", MINIO_UPDATE="off")
    os.environ.update(AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY=SECRET, AWS_REGION="us-east-1")
    os.environ.update(AWS_ENDPOINT_URL=f"http://{address}", AWS_ALLOW_HTTP="true", AWS_EC2_METADATA_DISABLED="true")
    stack.enter_context(running(folder / "minio.log", "minio", "server", "--address", address, folder / "minio"))
    wait_for("the bucket", lambda: run(*CURL, "-X", "PUT", f"http://{address}/bucket") is not None)
    return "s3://bucket"


def azurite(folder: Path, stack: ExitStack) -> str:
    port = free_ports(1)[0]
    endpoint = f"http://127.0.0.1:{port}/{ACCESS_KEY}"
    key = base64.b64encode(SECRET.encode()).decode()
    os.environ.update(AZURITE_ACCOUNTS=f"{ACCESS_KEY}:{key}", AZURE_ALLOW_HTTP="true")
    os.environ["AZURE_STORAGE_CONNECTION_STRING"] = f"AccountName={ACCESS_KEY};AccountKey={key};BlobEndpoint={endpoint}"
    flags = ["--blobHost", "127.0.0.1", "--blobPort", str(port), "--inMemoryPersistence", "--disableTelemetry"]
    stack.enter_context(running(folder / "azurite.log", "azurite-blob", *flags))
    headers = [f"x-ms-date:{formatdate(usegmt=True)}", "x-ms-version:2023-11-03"]
    # Shared Key authorization signs eleven standard headers, which this request does not have.
    signed = "\n".join(["PUT", *[""] * 11, *headers, f"/{ACCESS_KEY}/{ACCESS_KEY}/bucket", "restype:container"])
    signature = base64.b64encode(hmac.digest(SECRET.encode(), signed.encode(), "sha256")).decode()
    headers.append(f"Authorization: SharedKey {ACCESS_KEY}:{signature}")
    create = ["curl", "-fsS", "-XPUT", *(f"-H{header}" for header in headers), f"{endpoint}/bucket?restype=container"]
    wait_for("the container", lambda: run(*create) is not None)
    return "az://bucket"


def check_backup(folder: Path, url: str) -> None:
    server = Server(BUILT, folder / "server", url)
    stream = f"{server.url}/v1/stream/app/notes"
    with server.running(*server.offsite):
        run("curl", "-fsS", "-XPUT", "-Hcontent-type: text/plain", "-d", "kept", stream)
        server.catch_up()
    shutil.rmtree(server.data)
    server.restore()
    with server.running():
        assert get(stream) == "kept"


SERVERS = {"seaweedfs": seaweedfs, "minio": minio, "azurite": azurite}
for name in sys.argv[2:] or SERVERS:
    for variable in [variable for variable in os.environ if variable.startswith(("AWS_", "AZURE_", "HIGHWATER_"))]:
        del os.environ[variable]
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        bucket = SERVERS[name](folder, stack)
        run(sys.executable, CONFORMANCE, BUILT / "highwater", f"{bucket}/a b+é/app", *map(str, free_ports(2)))
        check_backup(folder, f"{bucket}/backup")
    print(f"{name}: passed", flush=True)
