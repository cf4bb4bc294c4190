"""An S3 bucket named `bucket` that rejects what Amazon S3 rejects. botocore verifies each signature.

It prints its port. `POST /control` replaces fields of `state` and returns all of them, and the keys of the objects.
The field `lose` removes an object.

The rules come from:

- [API] The S3 API reference, as botocore ships it: PutObject, GetObject, DeleteObject, ListObjectsV2, and the list of
  error codes under Error.
- [MD5] https://github.com/aristidb/aws/issues/243 and https://github.com/awslabs/aws-sigv4-proxy/issues/45: an unsigned
  Content-MD5 gets 403.
- [IF] The S3 user guide, "How to prevent object overwrites with conditional writes": 412 if the condition fails, 404
  for If-Match without an object, and 409 if another request for the key is in progress.
- [AMZ] https://github.com/apache/arrow-rs-object-store/issues/484: so does an unsigned x-amz- header.

Its argument selects the dialect of another provider:

- `r2`: "Limits" in Cloudflare's R2 documentation. More than one write a second to a key gets 429. The page does not say
  whether a rejected write counts, so here it does.
- `ceph`: If-Match holds only without quotes, as seen on Ceph 16.2.15. slatedb/slatedb#1818 reports the same of
  DigitalOcean Spaces.
- `tigris`: a request without X-Tigris-Consistent may get another region's stale copy (Litestream's
  s3/replica_client.go sends it). Here that is a violation.
- `google`: "HTTP headers and query string parameters for XML API", "Request preconditions" and "Quotas & limits" in the
  documentation of Cloud Storage. A PUT obeys only x-goog-if-generation-match, a name takes one write a second, and a
  public object is cached for an hour unless it has Cache-Control.
- `azure`: the requests and errors of Azurite, which ignores startFrom. It takes a bearer token.
"""

import base64
import hashlib
import json
import re
import sys
import threading
import time
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit
from xml.sax.saxutils import escape

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

DIALECT = sys.argv[1] if sys.argv[1:] else "amazon"
AUTHORIZATION = re.compile(r"AWS4-HMAC-SHA256 Credential=([^/]+)/([^,]+), ?SignedHeaders=([^,]+), ?Signature=(\w+)")
# [API] A listing may have fewer keys than its limit of 1,000.
PAGE_KEYS = 3
Response = tuple[int, bytes, dict[str, str]]

objects = {}
generations: dict[str, str] = {}
written_at: dict[str, float] = {}
lock = threading.Lock()
link = threading.Lock()
grouping = threading.Condition()
ever_stored: set[str] = set()
state: dict[str, Any] = {
    "region": "eu-central-1",
    "key": "first",
    "secret": "secret",
    "token": None,
    "read_only": False,
    # How many of the next reads of packs get 503.
    "throttled": 0,
    # "enforced", or what another provider does with them: "ignored" or "rejected".
    "conditions": "enforced",
    # Every conditional PUT with a multiple of this number gets 409, or is applied and gets 500.
    "conflict_every": 0,
    "lose_response_every": 0,
    "conditional_puts": 0,
    "down": False,
    # A proxy's limit. With 0, there is none.
    "body_bytes_max": 0,
    # This many of the next uploads of slots are damaged on their way.
    "damaged": 0,
    # The host that is the bucket. It then also acts as a proxy for that name.
    "host": None,
    "denies_deletes": False,
    # Uploads to the keys that contain this text get 403.
    "denied_part": None,
    # How many of the next requests get 403.
    "refused": 0,
    # Raising it silences the open connections, as a router does that has lost its table.
    "network": 0,
    "silenced": 0,
    "delay_s": 0,
    # Uploads take turns on a link of this speed. With 0, it has no limit.
    "bytes_per_second": 0,
    "uploads": [],
    # If it is a list, it gets each request's line, and the bytes of its body and of its response.
    "requests": None,
    # Requests whose line matches this pattern are held until `group_size` of them, with different matches, are in
    # flight. `group` has those matches. The pattern is then cleared, and also after a timeout.
    "group_pattern": None,
    "group_size": 0,
    "group": [],
    "group_timeout_s": 8,
    # Full slots that had arrived before the one ahead of them was stored: all but their last byte, and wholly.
    "early_slots": 0,
    "slots_out_of_turn": 0,
    # The requests that broke a rule.
    "violations": [],
}


class Rejected(Exception):
    def __init__(self, status, code, is_violation=True):
        self.status, self.code, self.is_violation = status, code, is_violation


def require(holds, status, code, is_violation=True):
    if not holds:
        raise Rejected(status, code, is_violation)


def in_base64(digest):
    return base64.b64encode(digest.digest()).decode()


def etag(body):
    return f'"{hashlib.md5(body).hexdigest()}"'


def is_due(fault):
    return state[fault] and state["conditional_puts"] % state[fault] == 0


def follows_gap(path: str) -> bool:
    """Whether no stored slot begins within a full batch before this one."""
    folder, name = unquote(path).removeprefix("/bucket/").rsplit("/", 1)
    starts = [int(key[-16:], 16) for key in ever_stored.copy() if key.startswith(folder)]
    return not any(0 < int(name, 16) - start <= 4 << 20 for start in starts)


def await_group(line: str) -> None:
    with grouping:
        if match := state["group_pattern"] and re.search(state["group_pattern"], line):
            state["group"] = sorted({*state["group"], match[0]})
            if len(state["group"]) < state["group_size"]:
                grouping.wait(state["group_timeout_s"])
            state["group_pattern"] = None
            grouping.notify_all()


class Connection(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def setup(self) -> None:
        super().setup()
        self.network = state["network"]

    def serve(self):
        length = int(self.headers.get("Content-Length", 0))
        self.body = self.rfile.read(max(length - 1, 0))
        is_full_slot = "/log/" in self.path and length >= 4 << 20
        if is_full_slot and follows_gap(self.path):
            state["early_slots"] += 1
        self.body += self.rfile.read(min(length, 1))
        # [API] IncompleteBody: nothing is stored.
        if len(self.body) < length:
            self.close_connection = True
            return
        if is_full_slot and follows_gap(self.path):
            state["slots_out_of_turn"] += 1
        if self.network != state["network"]:
            state["silenced"] += 1
            threading.Event().wait()
        time.sleep(0 if self.path == "/control" else state["delay_s"])
        line = f"{self.command} {unquote(self.path)}"
        await_group(line)
        if self.command == "PUT" and state["bytes_per_second"]:
            state["uploads"].append(self.path)
            with link:
                time.sleep(len(self.body) / state["bytes_per_second"])
        with lock:
            try:
                status, body, headers = self.respond()
            except Rejected as error:
                if error.is_violation:
                    state["violations"].append(f"{error.code}: {self.command} {self.path}")
                status, body = error.status, f"<Error><Code>{error.code}</Code></Error>".encode()
                headers = {"x-amz-bucket-region": state["region"]}
            if self.command == "PUT" and "/log/" in self.path:
                ever_stored.update(objects)
            if state["requests"] is not None and self.path != "/control":
                state["requests"].append([line, len(self.body), len(body)])
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **headers}.items():
            self.send_header(name, str(value))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def respond(self):
        if self.path == "/control":
            state.update(json.loads(self.body))
            objects.pop(state.pop("lose", None), None)
            return 200, json.dumps({**state, "objects": sorted(objects)}).encode(), {}
        if self.path == "/role":
            keys = {"AccessKeyId": state["key"], "SecretAccessKey": state["secret"], "Token": state["token"]}
            return 200, json.dumps({**keys, "Expiration": "2100-01-01T00:00:00Z"}).encode(), {}
        require(not 0 < state["body_bytes_max"] < len(self.body), 413, "", is_violation=False)
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        bucket, _, key = unquote(url.path).removeprefix("/").partition("/")
        if state["host"]:
            require(self.headers["Host"] == state["host"], 404, "NoSuchBucket", is_violation=False)
            bucket, key = "bucket", unquote(url.path).removeprefix("/")
        # This also catches a request for the instance's credentials.
        require(bucket == "bucket", 404, "NoSuchBucket")
        self.check_signature(url.path, query)
        require(not state["down"], 503, "ServiceUnavailable", is_violation=False)  # [API]
        if state["refused"]:
            state["refused"] -= 1
            raise Rejected(403, "RequestTimeTooSkewed", is_violation=False)  # [API]
        require(DIALECT != "tigris" or self.headers["X-Tigris-Consistent"] == "true", 400, "MayBeStale")
        return self.route(key, query)

    def route(self, key: str, query: dict[str, str]) -> Response:
        require(len(key.encode()) <= 1024, 400, "KeyTooLongError")  # [API]
        if self.command == "GET" and not key:
            return self.list_objects(query)
        # Some providers have no bulk delete, and nothing else needs a query.
        require(key and not query and self.command != "POST", 501, "NotImplemented")
        if self.command in ("GET", "HEAD"):
            return self.get_object(key)
        require(not state["read_only"], 403, "AccessDenied", is_violation=False)
        if self.command == "PUT":
            if DIALECT in ("r2", "google"):
                require(time.monotonic() >= written_at.get(key, 0) + 1, 429, "TooManyRequests", is_violation=False)
                written_at[key] = time.monotonic()
            is_denied = state["denied_part"] and state["denied_part"] in key
            require(not is_denied, 403, "AccessDenied", is_violation=False)
            if state["damaged"] and "/log/" in key:
                state["damaged"] -= 1
                self.body = self.body[::-1]
            digest = in_base64(hashlib.md5(self.body))
            require(self.headers.get("Content-MD5", digest) == digest, 400, "BadDigest")
            return self.put_object(key)
        require(not state["denies_deletes"], 403, "AccessDenied", is_violation=False)
        require(DIALECT != "google" or key in objects, 404, "NoSuchKey", is_violation=False)
        objects.pop(key, None)
        return 204, b"", {}  # [API] Also for a missing object.

    def check_signature(self, path, query):
        parsed = AUTHORIZATION.fullmatch(self.headers.get("Authorization", ""))
        require(parsed, 400, "AuthorizationHeaderMalformed")
        key, scope, signed, signature = parsed.groups()
        signed = signed.split(";")
        # A request may race with a rotation of the keys.
        require(key == state["key"], 403, "InvalidAccessKeyId", is_violation=False)
        require(self.headers.get("x-amz-security-token") == state["token"], 400, "InvalidToken")
        for name in map(str.lower, self.headers):
            must_be_signed = name in ("host", "content-md5") or name.startswith("x-amz-")  # [MD5] [AMZ]
            require(name in signed or not must_be_signed, 403, "AccessDenied")
        timestamp = self.headers.get("x-amz-date", "")
        require(scope == f"{timestamp[:8]}/{state['region']}/s3/aws4_request", 400, "AuthorizationHeaderMalformed")
        sent = datetime.strptime(timestamp, "%Y%m%dT%H%M%S%z")
        require(abs(datetime.now(UTC) - sent).total_seconds() < 900, 403, "RequestTimeTooSkewed")  # [API]
        digests = ("UNSIGNED-PAYLOAD", hashlib.sha256(self.body).hexdigest())
        require(self.headers.get("x-amz-content-sha256") in digests, 400, "XAmzContentSHA256Mismatch")
        # The signature covers the canonical encoding, whichever the client has sent.
        url = f"http://{self.headers['Host']}{quote(unquote(path))}?{urlencode(query, quote_via=quote)}"
        request = AWSRequest(self.command, url, {name: self.headers.get(name, "") for name in signed})
        request.context["timestamp"] = timestamp
        signer = S3SigV4Auth(Credentials(key, state["secret"]), "s3", state["region"])
        expected = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
        require(signature == expected, 403, "SignatureDoesNotMatch")

    def put_object(self, key):
        require("Content-Length" in self.headers, 411, "MissingContentLength")  # [API]
        algorithms = {"content-md5": hashlib.md5, "x-amz-checksum-sha256": hashlib.sha256}
        given = [name for name in algorithms if name in self.headers]
        # [API] Object Lock needs a checksum. The client sends no second one.
        require(len(given) == 1, 400, "InvalidRequest")
        require(self.headers[given[0]] == in_base64(algorithms[given[0]](self.body)), 400, "BadDigest")  # [API]
        is_conditional = "If-None-Match" in self.headers or "If-Match" in self.headers
        if is_conditional and state["conditions"] != "ignored":
            self.check_condition(key)
        objects[key] = self.body
        require(not (is_conditional and is_due("lose_response_every")), 500, "InternalError", is_violation=False)
        return 200, b"", {"ETag": etag(self.body)}

    def check_condition(self, key):
        require(state["conditions"] != "rejected", 501, "NotImplemented", is_violation=False)
        state["conditional_puts"] += 1
        require(not is_due("conflict_every"), 409, "ConditionalRequestConflict", is_violation=False)  # [IF]
        if "If-None-Match" in self.headers:
            require(self.headers["If-None-Match"] == "*", 501, "NotImplemented")  # [API]
            require(key not in objects, 412, "PreconditionFailed", is_violation=False)  # [IF]
        else:
            require(key in objects, 404, "NoSuchKey", is_violation=False)  # [IF]
            current = etag(objects[key]).strip('"' if DIALECT == "ceph" else "")
            require(self.headers["If-Match"] == current, 412, "PreconditionFailed", is_violation=False)

    def get_object(self, key):
        if state["throttled"] and "/packs/" in key:
            state["throttled"] -= 1
            raise Rejected(503, "SlowDown", is_violation=False)  # [API]
        require(key in objects, 404, "NoSuchKey", is_violation=False)
        body = objects[key]
        headers = {"ETag": etag(body), "Last-Modified": self.date_time_string()}
        if "Range" not in self.headers:
            return 200, body, headers
        wanted = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers["Range"])
        require(wanted, 501, "NotImplemented")  # [API] One range for each request.
        first, last = int(wanted[1]), min(int(wanted[2]), len(body) - 1)
        require(first <= last, 416, "InvalidRange", is_violation=False)  # [API]
        return 206, body[first : last + 1], {**headers, "Content-Range": f"bytes {first}-{last}/{len(body)}"}

    def list_objects(self, query):
        known = {"list-type", "prefix", "delimiter", "continuation-token", "start-after"}
        require(query.get("list-type") == "2" and query.keys() <= known, 501, "NotImplemented")
        prefix, delimiter = query.get("prefix", ""), query.get("delimiter")
        # [API] The token is opaque. This one has characters that a query must encode.
        after = base64.b64decode(query.get("continuation-token", "").removeprefix("+/="), validate=True).decode()
        after = after or query.get("start-after", "")
        rows = {}
        for key in (key for key in objects if key.startswith(prefix)):
            if delimiter and delimiter in key[len(prefix) :]:
                folder = key[: key.index(delimiter, len(prefix)) + len(delimiter)]
                rows[folder] = f"<CommonPrefixes><Prefix>{escape(folder)}</Prefix></CommonPrefixes>"
            else:
                details = f"<Size>{len(objects[key])}</Size><LastModified>2000-01-01T00:00:00.000Z</LastModified>"
                rows[key] = f"<Contents><Key>{escape(key)}</Key>{details}</Contents>"
        names = sorted(name for name in rows if name > after)
        page = "".join(sorted(rows[name] for name in names[:PAGE_KEYS]))
        if len(names) > PAGE_KEYS:
            token = "+/=" + base64.b64encode(names[PAGE_KEYS - 1].encode()).decode()
            page += f"<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>"
        return 200, f"<ListBucketResult>{page}</ListBucketResult>".encode(), {}


class WithToken(Connection):
    def check_signature(self, path: str, query: dict[str, str]) -> None:
        require(self.headers["Authorization"] == f"Bearer {state['secret']}", 401, "AuthenticationRequired")


class Google(WithToken):
    def put_object(self, key: str) -> Response:
        require(self.headers["Cache-Control"] == "no-store", 400, "MayBeStale")
        current = generations[key] if key in objects else "0"
        holds = self.headers.get("x-goog-if-generation-match", current) == current
        require(holds or state["conditions"] == "ignored", 412, "PreconditionFailed", is_violation=False)
        objects[key] = self.body
        generations[key] = str(time.monotonic_ns())
        return 200, b"", {"ETag": etag(self.body), "x-goog-generation": generations[key]}

    def get_object(self, key: str) -> Response:
        status, body, headers = super().get_object(key)
        return status, body, {**headers, "x-goog-generation": generations[key]}


class Azure(WithToken):
    def route(self, key: str, query: dict[str, str]) -> Response:
        if query.get("comp") != "batch":
            return super().route(key, query)
        (path,) = re.findall(r"DELETE /bucket/(\S+)", self.body.decode())
        status = "404 Not Found" if objects.pop(unquote(path), None) is None else "202 Accepted"
        body = f"--part\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status}\r\nx-ms-version: 2023-11-03\r\n\r\n--part--\r\n"
        return 202, body.encode(), {"Content-Type": "multipart/mixed; boundary=part"}

    def put_object(self, key: str) -> Response:
        if state["conditions"] != "ignored":
            current = etag(objects[key]) if key in objects else None
            require(not (current and "If-None-Match" in self.headers), 409, "BlobAlreadyExists", is_violation=False)
            require(self.headers.get("If-Match", current) == current, 412, "ConditionNotMet", is_violation=False)
        objects[key] = self.body
        return 201, b"", {"ETag": etag(self.body)}

    def get_object(self, key: str) -> Response:
        require(key in objects, 404, "BlobNotFound", is_violation=False)
        return super().get_object(key)

    def list_objects(self, query: dict[str, str]) -> Response:
        prefix = query.get("prefix", "")
        rows = {}
        for key in (key for key in objects if key.startswith(prefix)):
            if "delimiter" in query and "/" in key[len(prefix) :]:
                folder = key[: key.index("/", len(prefix)) + 1]
                rows[folder] = f"<BlobPrefix><Name>{escape(folder)}</Name></BlobPrefix>"
            else:
                details = f"<Last-Modified>{self.date_time_string()}</Last-Modified><Content-Type/>"
                details += f"<Content-Length>{len(objects[key])}</Content-Length>"
                rows[key] = f"<Blob><Name>{escape(key)}</Name><Properties>{details}</Properties></Blob>"
        names = sorted(name for name in rows if name >= query.get("marker", ""))
        page = "".join(rows[name] for name in names[:PAGE_KEYS])
        marker = f"<NextMarker>{escape(names[PAGE_KEYS])}</NextMarker>" if len(names) > PAGE_KEYS else ""
        return 200, f"<EnumerationResults><Blobs>{page}</Blobs>{marker}</EnumerationResults>".encode(), {}


class Bucket(ThreadingHTTPServer):
    request_queue_size = 64

    def handle_error(self, request: Any, client_address: Any) -> None:
        """A client closes the connections of the requests that it no longer needs."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)


bucket = Bucket(("127.0.0.1", 0), {"google": Google, "azure": Azure}.get(DIALECT, Connection))
print(bucket.server_port, flush=True)
bucket.serve_forever()
