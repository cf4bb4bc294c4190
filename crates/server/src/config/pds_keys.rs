//! The names, defaults and help of the `[pds]` settings.

use crate::config::Key;

/// The settings of the table `[pds]`.
pub const KEYS: [Key; 38] = [
    Key { name: "pds.enabled", default: "true", help: "Enable the AT Protocol PDS: true or false" },
    Key {
        name: "pds.zone",
        default: "",
        help: "DNS zone for account names, such as pds.example.com; needs a wildcard DNS record and certificate. \
             Defaults to localhost with the listener's port. Fixed once the first account exists",
    },
    Key {
        name: "pds.public_url",
        default: "",
        help: "External URL of the PDS; defaults to https:// followed by the zone",
    },
    Key {
        name: "pds.handle_domains",
        default: "",
        help: "Comma-separated domains to offer for handles, such as example.com; defaults to the zone",
    },
    Key { name: "pds.invite_required", default: "true", help: "Require an invite code to sign up: true or false" },
    Key { name: "pds.privacy_policy_url", default: "", help: "Privacy policy that apps show at sign-up" },
    Key { name: "pds.terms_of_service_url", default: "", help: "Terms of service that apps show at sign-up" },
    Key { name: "pds.contact", default: "", help: "Operator's email address, published by describeServer" },
    Key {
        name: "pds.admin_password_file",
        default: "",
        help: "File with the password of the user admin for com.atproto.admin methods, which are disabled without it",
    },
    Key {
        name: "pds.announce",
        default: "on-activation",
        help: "When to announce a new did:web account to relays: on-activation or on-first-write",
    },
    Key { name: "pds.events_hours", default: "72", help: "Hours to retain firehose events for replay" },
    Key {
        name: "pds.events_bytes_max",
        default: "17179869184",
        help: "Maximum bytes of retained firehose events; events from a restore are exempt",
    },
    Key { name: "pds.blob_bytes_max", default: "314572800", help: "Maximum blob size in bytes" },
    Key {
        name: "pds.blob_quota_bytes",
        default: "0",
        help: "Maximum total size of one account's blobs; 0 for no limit",
    },
    Key { name: "pds.lexicons", default: "", help: "Folder of additional lexicon files to validate records against" },
    Key {
        name: "pds.appview_url",
        default: "",
        help: "AppView that app.bsky requests are proxied to, such as https://api.bsky.app",
    },
    Key { name: "pds.appview_did", default: "", help: "DID of the AppView; defaults to did:web: followed by its host" },
    Key {
        name: "pds.plc_url",
        default: "https://plc.directory",
        help: "Directory that resolves and stores did:plc documents",
    },
    Key {
        name: "pds.plc_rotation_key_file",
        default: "",
        help: "File with the server's did:plc rotation key as 64 hexadecimal digits, then any retired keys, one per \
               line. Nothing is published to the directory without it",
    },
    Key {
        name: "pds.plc_recovery_key",
        default: "",
        help: "did:key of the operator's offline key, which new did:plc documents rank above the server's",
    },
    Key {
        name: "pds.smtp_url_file",
        default: "",
        help: "File with the SMTP server's URL, such as smtps://user:password@mail.example.com; without it the \
               operator prints tokens",
    },
    Key { name: "pds.email_from", default: "", help: "Sender of emails; defaults to pds.contact" },
    Key {
        name: "pds.moderation_service",
        default: "",
        help: "DID of a moderation service, such as Ozone, that may inspect and take down accounts",
    },
    Key { name: "pds.report_service", default: "", help: "DID of the moderation service for reports that name none" },
    Key {
        name: "pds.name_servers",
        default: "",
        help: "Comma-separated DNS servers for handles, did:web and proxied services; defaults to the system's",
    },
    Key {
        name: "pds.outbound_allow",
        default: "",
        help: "Comma-separated private networks that lookups and proxied requests may reach, such as 10.1.0.0/16",
    },
    Key { name: "pds.proxy_timeout_seconds", default: "30", help: "Time limit of a proxied request" },
    Key {
        name: "pds.proxy_bytes_max",
        default: "16777216",
        help: "Maximum size of a proxied request or response body",
    },
    Key {
        name: "pds.encryption_file",
        default: "",
        help: "Key file for encrypting signing keys and secrets; keep it outside the data volume. Fixed when the data \
             directory is created",
    },
    Key {
        name: "pds.witness_path",
        default: "",
        help: "File that records the highest sequence number and revision issued, so that a restore never reuses them; \
             keep it outside the data volume",
    },
    Key {
        name: "pds.relays",
        default: "",
        help: "Comma-separated relays to keep connected, such as https://bsky.network",
    },
    Key {
        name: "pds.check_on_boot",
        default: "false",
        help: "At startup, request a crawl from any relay that is not subscribed: true or false",
    },
    Key {
        name: "pds.account_limit",
        default: "100",
        help: "The relays' limit on accounts per host; the status has a notice above it",
    },
    Key {
        name: "pds.rate_limits",
        default: "true",
        help: "Enforce the request, write and login rate limits: true or false",
    },
    Key { name: "pds.requests_per_5_min", default: "3000", help: "Requests per address or IPv6 /64 in five minutes" },
    Key {
        name: "pds.points_per_hour",
        default: "5000",
        help: "Write points per hour, for an account's owner and for each of its apps: a create costs 3, an update 2, a delete 1",
    },
    Key { name: "pds.points_per_day", default: "35000", help: "Write points per day, counted in the same way" },
    Key {
        name: "pds.sessions_per_5_min",
        default: "30",
        help: "Login attempts per address and account in five minutes",
    },
];
