// Recognizes each difference that docs/reference/running-a-pds.md lists, under the name that it has there.

import { isDeepStrictEqual } from "node:util"

/** @typedef {import("./observe.mjs").Difference} Difference */

const TRANSPORT = ["content-encoding", "content-length", "etag", "vary", "x-powered-by", "cache-control"]
const PROTECTIVE = ["access-control-expose-headers", "content-security-policy", "cross-origin-resource-policy", "x-content-type-options"]
const OWN_ROLES = ["owner", "bot", "chat bot"]
/** The reference's error names, and what each may become. */
const ERRORS = {
  AuthenticationRequired: ["AuthMissing"],
  UntrustedIss: ["AuthMissing"],
  InvalidRequest: ["BlobNotFound", "BlockNotFound", "RepoDeactivated", "RepoNotFound", "RepoTakendown"],
  InvalidToken: ["RepoTakendown"],
  NotFound: ["RecordNotFound", "RepoNotFound"],
}

/** @type {(one: Difference, names: string[]) => boolean} */
const isHeader = ({ path }, names) => names.some((name) => path === `headers.${name}`)
/** @type {(one: Difference, before: number, after: number) => boolean} */
const isStatus = (one, before, after) => one.path === "status" && one.before === before && one.after === after
/** @type {(value: any) => any} The value with every list in a fixed order. */
function unordered(value) {
  if (Array.isArray(value)) return value.map((item) => JSON.stringify(unordered(item))).sort()
  return value?.constructor === Object ? Object.keys(value).filter((key) => key !== "cursor").sort().map((key) => [key, unordered(value[key])]) : value
}

/** @type {Record<string, (one: Difference) => boolean>} */
export const KNOWN = {
  "Transport headers": (one) => isHeader(one, TRANSPORT) && !(one.method === "sync.getBlob" && one.path === "headers.content-length" && one.before && one.reference.status === 200),
  "Protective headers": (one) => isHeader(one, PROTECTIVE) && one.before === undefined,
  Charset: (one) => isHeader(one, ["content-type"]) && one.before === `${one.after}; charset=utf-8`,
  "File name": (one) => isHeader(one, ["content-disposition"]) && one.after === "attachment",
  "Error messages": ({ path, after }) => path === "body.message" && typeof after === "string",
  "Error names": (one) =>
    (one.path === "body.error" && ERRORS[one.before]?.includes(one.after)) ||
    (one.role === "admin" && isStatus(one, 400, 401) && one.highwater.body.error === "AuthMissing") ||
    (one.detail === "unused" && isStatus(one, 500, 400) && one.highwater.body.error === "BlobNotFound"),
  Cursors: ({ path, method, detail, after }) => path === "body.cursor" && ((after === undefined && detail !== "page") || ["sync.listRepos", "sync.listBlobs"].includes(method)),
  Order: ({ path, method, detail, reference, highwater }) =>
    path.startsWith("body.") &&
    /getAccountInfo|InviteCodes|getPreferences|listBlobs/.test(method) &&
    (isDeepStrictEqual(unordered(reference.body), unordered(highwater.body)) || (detail === "page" && path === "body.cids.0")),
  "Extra fields": ({ path, before }) => before === undefined && ["body.didDoc", "body.emailAuthFactor", "body.phoneVerificationRequired"].includes(path),
  "Blocks without a root": ({ method, path, before }) => method === "sync.getBlocks" && path === "body.roots" && before === "",
  "Changes since a revision": ({ method, detail, path, before, after }) =>
    method === "sync.getRepo" && detail === "since" && path === "body.blocks" && before.split(",").every((cid) => after.includes(cid)),
  "New commit": ({ account, method, path, before, after, highwater }) => {
    // The account that moved in was created last.
    const isMover = account === "mover" || (method === "sync.listRepos" && path.startsWith(`body.repos.${highwater.body.repos.length - 1}.`))
    if (!isMover || method === "repo.getRecord" || method === "repo.listRecords") return false
    if (/\.(rev|repoRev)$/.test(path)) return after > before
    if (path === "body.blocks") return before.split(",").filter((cid) => !after.includes(cid)).length === 1
    return /\.(cid|head|root|roots|repoCommit)$/.test(path) && method !== "admin.getSubjectStatus"
  },
  "DID documents": ({ method, account, path, after }) =>
    method === "repo.describeRepo" && account !== "web" && (path.startsWith("body.didDoc.") || (path === "body.handleIsCorrect" && after === true)),
  "Rotation keys": ({ method, path, reference }) => method === "identity.getRecommendedDidCredentials" && path === "body.rotationKeys" && reference.body.alsoKnownAs[0] === "at://wendy.test",
  "Server DID": ({ method, path, before, after }) => method === "server.describeServer" && path === "body.did" && after.startsWith(`${before}%3A`),
  "Blob count": ({ path, before, after }) => path === "body.importedBlobs" && after === before - 1,
  "App passwords": (one) => one.method === "server.listAppPasswords" && one.role.endsWith("bot") && isStatus(one, 200, 400),
  "Service tokens": (one) => one.method === "server.getServiceAuth" && one.account === "deactivated" && isStatus(one, 200, 401),
  "Records of inactive accounts": ({ method, account, reference }) => method === "repo.getRecord" && ["deactivated", "banned", "deleted"].includes(account) && "url" in reference.body,
  "Handles of inactive accounts": (one) => one.method === "identity.resolveHandle" && ["deactivated", "banned"].includes(one.account) && isStatus(one, 400, 200),
  "Reads by the owner": (one) => one.account === "deactivated" && OWN_ROLES.includes(one.role) && isStatus(one, 400, 200) && /listRecords|describeRepo|getAccountInviteCodes/.test(one.method),
  "Reads by the admin": (one) => one.role === "admin" && isStatus(one, 400, 200) && (["deactivated", "banned"].includes(one.account) || one.detail === "hidden" || /^blob /.test(one.detail)),
  "Old access tokens": ({ account, role, path, highwater }) =>
    ["banned", "deleted"].includes(account) && role === "owner" && ["status", "body.error"].includes(path) && ["ExpiredToken", "RepoTakendown"].includes(highwater.body.error),
  Appeals: (one) => one.role === "appellant" && one.path === "status" && ["AccountTakedown", "RepoTakendown"].includes(one.highwater.body.error) && !/getRepo$|getBlob$|listBlobs|getPreferences/.test(one.method),
  "Deleted accounts": (one) =>
    one.account === "deleted" && /getRepoStatus|getAccountInfo|getSubjectStatus/.test(one.method) && (isStatus(one, 400, 200) || one.path === "body.infos"),
}
