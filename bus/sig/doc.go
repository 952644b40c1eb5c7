// Package sig signs and verifies HTTP requests. It knows one format, unibus-v1, a
// closed profile of RFC 9421 and RFC 9530 (docs/design/decisions/api.md). docs/design/protocol.md section 7.1
// explains how to write a client in any language.
//
// A signature covers the method, authority, path, query and digest of the body. Its
// parameters are the time of creation, a nonce and the key:
//
//	"@method": GET
//	"@authority": n1.example.org:8470
//	"@path": /v1/rooms
//	"@query": ?
//	"content-digest": sha-256=:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=:
//	"@signature-params": ("@method" ...);created=1795484695;nonce="...";keyid="U...";alg="ed25519";tag="unibus-v1"
//
// RFC 9421 allows many spellings of one signature, and so a verifier's parser becomes
// its weak point. Verify hardly parses. It takes three values from the headers
// (created, nonce, keyid), writes the headers again from these values and the
// received request, and compares the bytes. Sign uses the same code. Verify refuses
// headers that differ in a single byte. It also refuses each path and query that a
// router and a proxy could interpret differently.
//
// A Verified request was signed by the holder of its key, within Window of now. Verify
// does not check that the key belongs to a user, nor that the nonce is new. The
// caller must first look up the user and then consume (key, nonce), once for all
// nodes. In the opposite order unregistered keys could fill the store of nonces.
//
// Every error of Verify has the code Unauthenticated. Its text is for the log only:
// clients get the same answer to every refused request.
//
// The signed text begins with a double quote, which no NATS nonce may contain. So a
// server that chooses the nonce of a connection cannot obtain a signed request that
// way, and the signature of a request opens no connection.
//
// The package has no state and does no I/O; callers pass the clock and the
// randomness. It is safe for concurrent use, except that Sign changes its request.
package sig
