// Package sig loads user identities, and signs and verifies requests to the unibus HTTP API. It supports a single
// format, unibus-v1, which is a strict subset of RFC 9421 and RFC 9530 (see docs/design/decisions/api.md). To write a
// client in another language, see docs/design/protocol.md section 7.1.
//
// A signature covers the method, authority, path, query and body digest, along with a creation time, a nonce and the
// signer's key:
//
//	"@method": GET
//	"@authority": n1.example.org:8470
//	"@path": /v1/rooms
//	"@query": ?
//	"content-digest": sha-256=:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=:
//	"@signature-params": ("@method" ...);created=1795484695;nonce="...";keyid="U...";alg="ed25519";tag="unibus-v1"
//
// # Verifying requests
//
// [Verify] checks that a request was signed by the key's holder within [Window] of the current time. The caller must
// then check that the key belongs to a user, and finally mark the (key, nonce) pair as used across the cluster to
// prevent replays. Keep that order, or unregistered keys could fill the nonce store.
//
// All errors from Verify have the code bus.Unauthenticated. Their text is only for the log: send clients the same
// response for every rejected request.
//
// # Design
//
// RFC 9421 allows many encodings of the same signature, which makes the parser a weak point. Verify therefore extracts
// only created, nonce and keyid. It rebuilds the headers from those values and the request, using the same code as
// [Sign], and requires a byte-for-byte match. It also rejects any path or query that a router and a proxy could
// interpret differently.
//
// The signed text starts with a double quote, which isn't allowed in a NATS nonce. A malicious server therefore can't
// use the login challenge to get an API request signed, and a request signature can't be used to log in to NATS.
//
// The package is stateless and does no I/O: callers supply the time and randomness. It is safe for concurrent use, but
// note that Sign modifies its request.
package sig
