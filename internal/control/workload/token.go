package workload

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"

	"unibus.internal/internal/control/record"
)

// algorithms lists the accepted signature algorithms. It excludes "none", and the algorithms with a shared secret, for
// which an attacker could use the public key as the secret.
var algorithms = []jose.SignatureAlgorithm{
	jose.RS256, jose.RS384, jose.RS512, jose.PS256, jose.PS384, jose.PS512, jose.ES256, jose.ES384, jose.ES512, jose.EdDSA,
}

// token is a JSON Web Token. Nothing in it is verified.
type token struct {
	signed    *jose.JSONWebSignature
	claims    map[string]any
	issuer    string
	audiences []string

	issuedAt, notBefore, expiresAt time.Time
}

// parseToken decodes a JWT without verifying it. It doesn't pass on the libraries' errors, because those may quote the
// token.
func parseToken(text string) (t token, err error) {
	if len(text) > record.MaxWorkloadTokenSize {
		return t, fmt.Errorf("the token has %d bytes, and may have at most %d", len(text), record.MaxWorkloadTokenSize)
	}
	t.signed, err = jose.ParseSignedCompact(text, algorithms)
	if err != nil || !record.IsWorkloadToken(text) {
		return t, errors.New("the text is no JSON Web Token that is signed with RSA, ECDSA or Ed25519")
	}

	decoder := json.NewDecoder(bytes.NewReader(t.signed.UnsafePayloadWithoutVerification()))
	decoder.UseNumber() // a numeric ID may have more digits than a float64 can hold
	if decoder.Decode(&t.claims) != nil {
		return t, errors.New("the claims of the token are no JSON object")
	}

	t.issuer, _ = t.claims["iss"].(string)

	// "aud" is either a single value or a list.
	audiences, isList := t.claims["aud"].([]any)
	if !isList && t.claims["aud"] != nil {
		audiences = []any{t.claims["aud"]}
	}
	for _, entry := range audiences {
		audience, _ := entry.(string)
		t.audiences = append(t.audiences, audience)
	}

	t.issuedAt = t.time("iat")
	t.notBefore = t.time("nbf")
	t.expiresAt = t.time("exp")
	if t.issuedAt.IsZero() || t.expiresAt.IsZero() {
		return t, errors.New("the token must have the times iat and exp")
	}
	return t, nil
}

// time returns the named claim as a time, or the zero time if the claim is missing or isn't a number.
func (t token) time(name string) time.Time {
	const maxSeconds = 1 << 40 // late enough to be rejected, and too small to overflow
	number, _ := t.claims[name].(json.Number)
	seconds, err := number.Float64()
	if err != nil {
		return time.Time{}
	}
	return time.Unix(int64(min(max(seconds, 0), maxSeconds)), 0)
}

// claim returns a string, number or boolean claim as text. It returns "" for any other claim.
func (t token) claim(name string) string { return scalarText(findClaim(t.claims, name)) }

// findClaim returns the value of a claim, or nil if there is none. A slash in name steps into a nested object. Some
// keys contain slashes themselves, so it tries the whole name first, and then each slash in turn.
func findClaim(object map[string]any, name string) any {
	if value, exists := object[name]; exists {
		return value
	}

	for i := range len(name) {
		if inner, isObject := object[name[:i]].(map[string]any); name[i] == '/' && isObject {
			return findClaim(inner, name[i+1:])
		}
	}
	return nil
}

// contextsClaim lists the contexts that a CircleCI job was allowed to use. It is the only list that a rule can match,
// because in other lists a single entry may not prove anything.
const contextsClaim = "oidc.circleci.com/context-ids"

// matchableValues returns the texts that a workload rule may match for the named claim. That is normally just the
// claim's value, or "" if the value is a list or an object. Only CircleCI's list of contexts yields one text per entry.
func matchableValues(name string, value any) (texts []string) {
	list, isList := value.([]any)
	if !isList || name != contextsClaim {
		return []string{scalarText(value)}
	}

	for _, entry := range list {
		texts = append(texts, scalarText(entry))
	}
	return texts
}

// scalarText returns a decoded JSON string, number or boolean as text, and "" for any other value.
func scalarText(value any) string {
	switch v := value.(type) {
	case string:
		return v
	case json.Number:
		return v.String()
	case bool:
		return strconv.FormatBool(v)
	}
	return ""
}

// maxInstanceLength leaves room for the account and the login in an audit entry.
const maxInstanceLength = 100

// instance describes the pod, CI run or job that the token was issued to, and falls back to the token's subject.
func (t token) instance() string {
	name := cmp.Or(t.claim("sub"), "unknown")
	switch pod, run := t.claim("kubernetes.io/pod/name"), t.claim("run_id"); {
	case pod != "":
		name = "pod " + t.claim("kubernetes.io/namespace") + "/" + pod
	case run != "":
		name = "run " + run + " of " + t.claim("repository")
	case t.claim("job_id") != "":
		name = "job " + t.claim("job_id") + " of " + cmp.Or(t.claim("project_path"), t.claim("pipeline_slug"))
	case t.claim("oidc.circleci.com/job-id") != "":
		name = "job " + t.claim("oidc.circleci.com/job-id") + " of " + t.claim("oidc.circleci.com/vcs-origin")
	}

	// The name goes into a credential's tags without escaping, so replace unusual characters. A trailing " of " is left
	// when the token has no repository or project claim.
	name = strings.Map(func(r rune) rune {
		isAlphanumeric := ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z') || ('0' <= r && r <= '9')
		if isAlphanumeric || strings.ContainsRune(" ._-/:@", r) {
			return r
		}
		return '?'
	}, strings.TrimSuffix(name, " of "))
	return name[:min(len(name), maxInstanceLength)]
}
