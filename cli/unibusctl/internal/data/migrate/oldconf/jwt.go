package oldconf

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"regexp"
	"strings"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
)

// This file decodes JWTs into plain values. The structs in nats-io/jwt would drop unknown fields, which the plan must
// report.

var jwtPattern = regexp.MustCompile(`eyJ[\w-]+\.[\w-]+\.[\w-]+`)

// claims is the content of a JWT whose signature has been verified.
type claims struct {
	kind      string // operator, account, user or activation
	subject   string
	issuer    string
	name      string
	issuedAt  int64 // in Unix time, like the next two fields; 0 if the JWT lacks it
	expiresAt int64
	notBefore int64
	nats      value // the "nats" object, which has the NATS-specific claims
}

// decodeJWT decodes the first JWT in text, and verifies that its issuer signed it. source is the file or setting that
// text came from, and gives the claims their location.
func (r *reader) decodeJWT(source value, text string) (claims, error) {
	parts := strings.Split(jwtPattern.FindString(text), ".")
	if len(parts) != 3 {
		return claims{}, errors.New("there is no JWT in this file or setting")
	}

	payload, payloadErr := base64.RawURLEncoding.DecodeString(parts[1])
	signature, signatureErr := base64.RawURLEncoding.DecodeString(parts[2])
	if !r.countValues(source, estimateValues(payload)) {
		return claims{}, r.err
	}

	var fields struct {
		Subject  string         `json:"sub"`
		Issuer   string         `json:"iss"`
		Name     string         `json:"name"`
		IssuedAt int64          `json:"iat"`
		Expires  int64          `json:"exp"`
		Begins   int64          `json:"nbf"`
		OldType  string         `json:"type"` // only version 1 JWTs have the type at the top level
		NATS     map[string]any `json:"nats"`
	}
	decoder := json.NewDecoder(bytes.NewReader(payload))
	decoder.UseNumber()
	if errors.Join(payloadErr, signatureErr, decoder.Decode(&fields)) != nil {
		return claims{}, errors.New("the JWT is damaged, or was split across several lines")
	}
	if fields.OldType != "" {
		return claims{}, errors.New("the JWT uses the unsupported version 1 format: convert it with nsc upgrade-jwt")
	}

	issuer, err := nkeys.FromPublicKey(fields.Issuer)
	if err != nil || issuer.Verify([]byte(parts[0]+"."+parts[1]), signature) != nil {
		return claims{}, errors.New("the JWT has an invalid signature")
	}

	// Reuse source for the "nats" object, so that its fields keep the file or setting as their location.
	source.raw = fields.NATS
	kind, _ := fields.NATS["type"].(string)
	return claims{kind, fields.Subject, fields.Issuer, fields.Name, fields.IssuedAt, fields.Expires, fields.Begins, source}, nil
}

func (r *reader) readJWTFile(path string) {
	if r.err != nil {
		return // only the first error is reported
	}
	text, err := lint.ReadLimited(path)
	if err != nil {
		r.err = bus.E(bus.Invalid, "%w", err)
		return
	}
	r.addJWT(value{file: path}, string(userfile.NormalizeText(text)))
}

// addJWT decodes the JWT in text, which came from source. The newest JWT of each operator, account and user is kept in
// r.jwts, and the ones that it supersedes in r.olderJWTs.
func (r *reader) addJWT(source value, text string) {
	jwt, err := r.decodeJWT(source, text)
	if err != nil {
		r.fail(source, "%v", err)
		return
	}

	key := jwtKey{kind: jwt.kind, subject: jwt.subject}
	if jwt.kind == "user" {
		key.account = r.issuerAccount(jwt)
	}
	i, exists := r.jwtIndex[key]
	if !exists {
		r.jwtIndex[key] = len(r.jwts)
		r.jwts = append(r.jwts, jwt)
		return
	}

	// Keep the newer of the two, and leave the older in jwt.
	if jwt.issuedAt > r.jwts[i].issuedAt {
		r.jwts[i], jwt = jwt, r.jwts[i]
	}
	r.olderJWTs = append(r.olderJWTs, jwt)
}

// jwtKey identifies what a JWT describes. A JWT supersedes older JWTs with the same key.
type jwtKey struct{ kind, subject, account string }

// issuerAccount returns the public key of the account on whose behalf a user JWT or an activation token was signed.
func (r *reader) issuerAccount(c claims) string {
	if account := r.text(c.nats.get("issuer_account")); account != "" {
		return account
	}
	return c.issuer
}
