package route

// ContentTypeBinary is the media type of files.
const ContentTypeBinary = "application/octet-stream"

// PublishStreamPath is the route that opens a publish stream. docs/design/protocol.md specifies what the
// connection carries after the upgrade.
const PublishStreamPath = "/v1/line"

// SSOPath is the route that tells a client how to sign in through the identity provider. It needs no
// authentication, because a user who signs in has no registered key yet.
const SSOPath = "/sso"
