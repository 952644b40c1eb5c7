package sig

import (
	"cmp"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
)

// The constants of the unibus-v1 profile of HTTP message signatures (RFC 9421).
const (
	Tag   = "unibus-v1" // tag parameter of the signature; another purpose needs another tag
	Label = "ub1"       // names the signature in both headers

	// Window is the maximum difference, in either direction, between a signature's creation time and the verifier's clock.
	// Nonces must be remembered for longer than twice this time.
	Window = 60 * time.Second

	// MaxBody is the largest body, in bytes, that Sign and Verify accept. Routes for
	// larger bodies use SignStream and VerifyStream.
	MaxBody = 64 << 10
)

const reasonTooLarge = "the body is larger than 64 KiB"

const (
	coveredComponents = `("@method" "@authority" "@path" "@query" "content-digest")`

	minNonce, maxNonce = 22, 64 // characters of base64url: at least 128 bits
	processIDLength    = 22     // characters of a process ID: see Bind
	maxMethod          = 16
)

// ErrSkew indicates that a request and its signature are valid, but the signature's creation time differs from the
// verifier's clock by more than Window. It is returned wrapped; use errors.Is.
var ErrSkew = errors.New("created is outside the window")

// Verified is a request that Verify has accepted. Only Verify makes one.
//
// The key may belong to nobody, and the nonce may have been used before.
type Verified struct {
	Key     bus.UserKey
	Run     string    // ID of the only server process that may accept the request: see Bind; empty: any
	Nonce   string    // includes the process ID, if there is one; unique only together with Key
	Created time.Time // whole seconds, at most Window from now
}

// signedValues contains the parts of a request that a signature covers. Signer and verifier both build the signed text and
// the signature headers from these values alone.
type signedValues struct {
	method    string
	authority string
	path      string // as on the wire, percent-encoded
	query     string // as on the wire, with its question mark; "?" without a query
	digest    string
	created   int64
	nonce     string
	key       bus.UserKey
}

func (s *signedValues) params() string {
	return coveredComponents + ";created=" + strconv.FormatInt(s.created, 10) + `;nonce="` + s.nonce +
		`";keyid="` + s.key.NKey() + `";alg="ed25519";tag="` + Tag + `"`
}

// base returns the signature base of RFC 9421 section 2.5. No value in it can contain a line feed, so different values
// never have the same base.
func (s *signedValues) base() []byte {
	return []byte(`"@method": ` + s.method +
		"\n\"@authority\": " + s.authority +
		"\n\"@path\": " + s.path +
		"\n\"@query\": " + s.query +
		"\n\"content-digest\": " + s.digest +
		"\n\"@signature-params\": " + s.params())
}

func (s *signedValues) input() string { return Label + "=" + s.params() }

func signatureField(signature []byte) string {
	return Label + "=:" + base64.StdEncoding.EncodeToString(signature) + ":"
}

// Digest is the SHA-256 of a body.
type Digest [sha256.Size]byte

// DigestOf returns the digest of a complete body.
func DigestOf(body []byte) Digest { return sha256.Sum256(body) }

// Field formats the digest as the value of a Content-Digest or Repr-Digest header (RFC 9530).
func (d Digest) Field() string {
	return "sha-256=:" + base64.StdEncoding.EncodeToString(d[:]) + ":"
}

// ParseDigest parses a digest header value. It accepts only the exact format that Digest.Field produces.
func ParseDigest(field string) (d Digest, ok bool) {
	text, _ := strings.CutPrefix(field, "sha-256=:")
	raw, err := base64.StdEncoding.DecodeString(strings.TrimSuffix(text, ":"))
	if err != nil || len(raw) != len(d) {
		return d, false
	}
	d = Digest(raw)
	return d, d.Field() == field
}

// Sign adds Content-Digest, Signature-Input and Signature to a request that is about to be sent with that body. It
// replaces existing ones. The authority is req.Host, or else the host of the URL, in lower case and without the default
// port. Sign sets req.Host to it, so that the server sees the signed authority. Each attempt needs its own nonce
// (NewNonce), so sign a request again before you repeat it.
//
// If no server would accept the request, Sign returns a bus.Invalid error and changes nothing.
func Sign(req *http.Request, body []byte, s Signer, created time.Time, nonce string) error {
	if len(body) > MaxBody {
		return bus.E(bus.Invalid, "cannot sign this request: %s", reasonTooLarge)
	}
	return SignStream(req, DigestOf(body), s, created, nonce)
}

// SignStream is like Sign, but takes the body's digest, for routes that accept a body of any length. The caller may
// send the body while reading it, and needs only its digest in advance.
func SignStream(req *http.Request, body Digest, s Signer, created time.Time, nonce string) error {
	values := signedValues{
		method: cmp.Or(req.Method, http.MethodGet), authority: lowerASCII(cmp.Or(req.Host, req.URL.Host)), digest: body.Field(),
		created: created.Unix(), nonce: nonce, key: s.Key(),
	}
	if req.URL.Scheme == "https" {
		values.authority = strings.TrimSuffix(values.authority, ":443")
	}

	// Apply the same checks as the verifier.
	if req.URL.Fragment != "" || req.URL.User != nil {
		return bus.E(bus.Invalid, "cannot sign a request whose URL has a fragment or a user")
	}
	reason := checkFraming(req)
	if reason == "" {
		values.path, values.query, reason = splitTarget(req.URL.RequestURI())
	}
	if reason == "" {
		reason = values.check()
	}
	if reason != "" {
		return bus.E(bus.Invalid, "cannot sign this request: %s", reason)
	}

	signature, err := s.Sign(values.base())
	if err != nil {
		return bus.E(bus.Internal, "sign the request: %w", err)
	}
	if len(signature) != ed25519.SignatureSize {
		return bus.E(bus.Internal, "the signer did not return an ed25519 signature")
	}

	if req.Header == nil {
		req.Header = http.Header{}
	}
	req.Host = values.authority
	req.Header.Set("Content-Digest", values.digest)
	req.Header.Set("Signature-Input", values.input())
	req.Header.Set("Signature", signatureField(signature))
	return nil
}

// Verify checks a request that a server received, and returns its signer. body is the whole body, read to its end, because
// trailers appear only then. authorities lists the names of this server for clients, as host:port without a default port.
// Verify compares them with the Host of the request only, and never reads X-Forwarded-* headers. Call it before anything
// rewrites the URL.
//
// All errors have the code bus.Unauthenticated. ErrSkew is the only one that a client can fix.
func Verify(r *http.Request, body []byte, authorities []string, now time.Time) (Verified, error) {
	if len(body) > MaxBody {
		return Verified{}, unauthenticatedError(reasonTooLarge)
	}

	// VerifyStream returns the digest even with ErrSkew. Report that error only if the body matches too.
	verified, digest, err := VerifyStream(r, authorities, now)
	if err != nil && !errors.Is(err, ErrSkew) {
		return verified, err
	}
	if digest != DigestOf(body) {
		return Verified{}, unauthenticatedError("Content-Digest does not match the body")
	}
	return verified, err
}

// VerifyStream checks the signature of an HTTP request without reading its body, so that a large body can be streamed.
// authorities are this server's host names, one of which the request must be addressed to. It returns the signer, and
// the digest that the signer claims for the body.
//
// Before the caller acts on the request, it must read the whole body, compare its digest with the returned one, and
// check that no trailers came.
func VerifyStream(r *http.Request, authorities []string, now time.Time) (Verified, Digest, error) {
	values, signature, reason := parseHeaders(r)
	if reason == "" && !isKnownAuthority(values.authority, authorities) {
		reason = "the authority is not a name of this server"
	}
	if reason != "" {
		return Verified{}, Digest{}, unauthenticatedError(reason)
	}

	if !ed25519.Verify(values.key[:], values.base(), signature) {
		return Verified{}, Digest{}, unauthenticatedError("wrong signature of " + values.key.NKey())
	}
	digest, _ := ParseDigest(values.digest) // parseHeaders has checked the form
	// Check the request's age last, so that only a genuine request gets ErrSkew. Return the digest with that error, so
	// that the caller can also check that the body is genuine before it blames a clock.
	created := time.Unix(values.created, 0)
	if age := now.Sub(created); age > Window || age < -Window {
		return Verified{}, digest, bus.E(bus.Unauthenticated, "request of %s refused: %w by %s", values.key, ErrSkew,
			(age.Abs() - Window).Round(time.Millisecond))
	}

	// A client can tie a request to one server process, so that no other accepts it, by sending the nonce as "<process
	// ID>.<nonce>". Pass that ID on as Run, which is empty for a plain nonce. parseHeaders has already checked the
	// form.
	processID, _, _ := cutProcessID(values.nonce)
	return Verified{Key: values.key, Run: processID, Nonce: values.nonce, Created: created}, digest, nil
}

func unauthenticatedError(reason string) error {
	return bus.E(bus.Unauthenticated, "request refused: %s", reason)
}

// HasAuthority reports whether the request's Host is one of authorities. It authenticates nothing, and is only used to
// explain why a request was rejected.
func HasAuthority(r *http.Request, authorities []string) bool {
	return isKnownAuthority(lowerASCII(r.Host), authorities)
}

func isKnownAuthority(authority string, authorities []string) bool {
	return slices.ContainsFunc(authorities, func(a string) bool { return lowerASCII(a) == authority })
}

// parseHeaders strictly parses a request's Signature-Input, Signature and Content-Digest headers, checking every byte.
// It doesn't verify the signature. reason says why the request must be rejected, or is empty.
func parseHeaders(r *http.Request) (values signedValues, signature []byte, reason string) {
	if reason = checkFraming(r); reason != "" {
		return values, nil, reason
	}
	inputs := r.Header.Values("Signature-Input")
	signatures := r.Header.Values("Signature")
	digests := r.Header.Values("Content-Digest")
	if len(inputs) != 1 || len(signatures) != 1 || len(digests) != 1 {
		return values, nil, "Signature-Input, Signature and Content-Digest must be there once each"
	}
	input := inputs[0]
	signatureHeader := signatures[0]
	digest := digests[0]

	values.method = r.Method
	values.authority = lowerASCII(r.Host)
	if values.path, values.query, reason = splitTarget(r.RequestURI); reason != "" {
		return values, nil, reason
	}
	// The signed URL must be the one that the router uses.
	if r.URL == nil || r.URL.Host != "" || r.URL.EscapedPath() != values.path || "?"+r.URL.RawQuery != values.query {
		return values, nil, "the URL was changed after the request arrived"
	}
	if _, ok := ParseDigest(digest); !ok {
		return values, nil, "Content-Digest is not of the profile " + Tag
	}
	values.digest = digest

	// Extract the values leniently. input is then compared with the header that these values would produce, which
	// rejects every spelling except the one that unibus's signature profile prescribes.
	_, rest, _ := strings.Cut(input, ";created=")
	created, rest, _ := strings.Cut(rest, `;nonce="`)
	nonce, rest, _ := strings.Cut(rest, `";keyid="`)
	keyid, _, _ := strings.Cut(rest, `"`)
	var err error
	if values.created, err = strconv.ParseInt(created, 10, 64); err != nil {
		return values, nil, "Signature-Input has no created"
	}
	values.nonce = nonce
	if values.key, err = bus.ParseUserKey(keyid); err != nil {
		return values, nil, "keyid: " + err.Error()
	}
	if reason = values.check(); reason != "" {
		return values, nil, reason
	}
	if input != values.input() {
		return values, nil, "Signature-Input is not of the profile " + Tag
	}

	text, _ := strings.CutPrefix(signatureHeader, Label+"=:")
	signature, err = base64.StdEncoding.DecodeString(strings.TrimSuffix(text, ":"))
	if err != nil || len(signature) != ed25519.SignatureSize || signatureHeader != signatureField(signature) {
		return values, nil, "Signature is not of the profile " + Tag
	}
	return values, signature, ""
}

// checkFraming returns a reason to reject a request that has a Content-Encoding or trailers, or "" if it has neither. With
// those, the digested bytes could differ from the bytes that the handler reads.
func checkFraming(r *http.Request) (reason string) {
	switch {
	case len(r.Header.Values("Content-Encoding")) > 0:
		return "Content-Encoding is not part of the profile"
	case len(r.Trailer) > 0 || len(r.Header.Values("Trailer")) > 0:
		return "trailers are not part of the profile"
	}
	return ""
}

// check returns a reason to reject the request if a signed value doesn't have its required form, or "". Without this
// check, a quote or a line feed could extend one value into the next.
func (s *signedValues) check() (reason string) {
	switch {
	case len(s.method) == 0 || len(s.method) > maxMethod || !allBytes(s.method, func(c byte) bool { return 'A' <= c && c <= 'Z' }):
		return "the method is not 1 to 16 capital letters"
	case s.authority == "" || !allBytes(s.authority, isAuthorityChar):
		return "the authority is not host:port"
	case s.created <= 0:
		return "created is not after 1970"
	}

	// The nonce may be prefixed with a server process ID: see Bind.
	processID, nonce, hasProcessID := cutProcessID(s.nonce)
	if len(nonce) < minNonce || len(nonce) > maxNonce || !allBytes(nonce, isNonceChar) {
		return "the nonce is not 22 to 64 characters of base64url"
	}
	if hasProcessID && !IsProcessID(processID) {
		return "the run before the nonce is not 22 characters of base64url"
	}
	return ""
}

// Bind prefixes nonce with a server process ID, so that only that API process accepts the signed request. processID is
// the ID that the process sends in protocol.ProcessIDHeader. It has the same form as a nonce from NewNonce.
func Bind(processID, nonce string) string { return processID + processIDSeparator + nonce }

// IsProcessID reports whether s has the form of a process ID.
func IsProcessID(s string) bool { return len(s) == processIDLength && allBytes(s, isNonceChar) }

// processIDSeparator separates a process ID from the nonce. No unbound nonce contains it.
const processIDSeparator = "."

// cutProcessID splits the result of Bind. If there is no process ID, it returns the whole text as the nonce and false.
func cutProcessID(bound string) (processID, nonce string, ok bool) {
	if processID, nonce, ok = strings.Cut(bound, processIDSeparator); ok {
		return processID, nonce, true
	}
	return "", bound, false
}

// splitTarget splits a request target into path and query, or returns the reason why it is ambiguous. The target must be
// in origin form and strictly follow RFC 3986. It must not contain a segment that a proxy would merge or resolve, an
// encoded separator, dot or control byte, or a question mark without a query.
func splitTarget(target string) (path, query, reason string) {
	path, rawQuery, hasQuery := strings.Cut(target, "?")
	switch {
	case !strings.HasPrefix(path, "/"):
		return "", "", "the request target is not a path"
	case hasQuery && rawQuery == "":
		return "", "", "the query is empty"
	case !isValidEncoding(path, `/\.`):
		return "", "", "the path contains a forbidden byte, plain or encoded"
	case !isValidEncoding(strings.ReplaceAll(rawQuery, "?", ""), ""): // a query may contain further question marks
		return "", "", "the query contains a forbidden byte, plain or encoded"
	}

	segments := strings.Split(path[1:], "/")
	for i, s := range segments {
		if s == "." || s == ".." || (s == "" && i < len(segments)-1) {
			return "", "", "the path is not normalized"
		}
	}
	return path, "?" + rawQuery, ""
}

// isValidEncoding reports whether s contains only characters that RFC 3986 allows in a path. Percent-escapes must not
// encode a control byte or any byte listed in forbidden.
func isValidEncoding(s, forbidden string) bool {
	for i := 0; i < len(s); i++ {
		if s[i] != '%' {
			if !isPathChar(s[i]) {
				return false
			}
			continue
		}

		if len(s) < i+3 {
			return false
		}
		b, err := strconv.ParseUint(s[i+1:i+3], 16, 8)
		if err != nil || b < ' ' || b == 0x7f || strings.IndexByte(forbidden, byte(b)) >= 0 {
			return false
		}
		i += 2
	}
	return true
}

// lowerASCII changes ASCII letters only. strings.ToLower turns the Kelvin sign into a k,
// so two different hosts would become equal.
func lowerASCII(s string) string {
	b := []byte(s)
	for i, c := range b {
		if 'A' <= c && c <= 'Z' {
			b[i] = c + 'a' - 'A'
		}
	}
	return string(b)
}

func isAlphanumeric(c byte) bool {
	return ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z') || ('0' <= c && c <= '9')
}

func isPathChar(c byte) bool {
	return isAlphanumeric(c) || strings.IndexByte("-._~!$&'()*+,;=:@/", c) >= 0
}

func isNonceChar(c byte) bool { return isAlphanumeric(c) || c == '-' || c == '_' }

func isAuthorityChar(c byte) bool { return isAlphanumeric(c) || strings.IndexByte("-._:[]", c) >= 0 }

func allBytes(s string, isAllowed func(byte) bool) bool {
	for i := range len(s) {
		if !isAllowed(s[i]) {
			return false
		}
	}
	return true
}
