package oldconf

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"regexp"
	"strings"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
)

// This file decodes JWTs into plain values. The structs of nats-io/jwt would drop the fields that they do not know, and the plan
// must name those.

var jwtPattern = regexp.MustCompile(`eyJ[\w-]+\.[\w-]+\.[\w-]+`)

// claims is a JWT whose issuer has signed it.
type claims struct {
	kind     string // operator, account, user or activation
	subject  string
	issuer   string
	name     string
	issuedAt int64 // in Unix time, like the next two fields; 0 if the JWT lacks it
	expires  int64
	begins   int64
	nats     value
}

// decodeJWT checks the signature of a JWT that was found at v.
func decodeJWT(v value, text string) (claims, error) {
	parts := strings.Split(jwtPattern.FindString(text), ".")
	if len(parts) != 3 {
		return claims{}, errors.New("there is no JWT in this file or setting")
	}
	payload, payloadErr := base64.RawURLEncoding.DecodeString(parts[1])
	signature, signatureErr := base64.RawURLEncoding.DecodeString(parts[2])
	var fields struct {
		Subject  string         `json:"sub"`
		Issuer   string         `json:"iss"`
		Name     string         `json:"name"`
		IssuedAt int64          `json:"iat"`
		Expires  int64          `json:"exp"`
		Begins   int64          `json:"nbf"`
		OldType  string         `json:"type"`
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
	v.raw = fields.NATS
	kind, _ := fields.NATS["type"].(string)
	return claims{kind, fields.Subject, fields.Issuer, fields.Name, fields.IssuedAt, fields.Expires, fields.Begins, v}, nil
}

func (r *reader) readJWTFile(path string) {
	text, err := lint.ReadLimited(path)
	if err != nil {
		r.err = cmp.Or(r.err, error(bus.E(bus.Invalid, "%w", err)))
		return
	}
	r.addJWT(value{file: path}, string(bus.NormalizeText(text)))
}

// addJWT keeps the newest JWT of each operator, account and user apart from the older ones.
func (r *reader) addJWT(v value, text string) {
	c, err := decodeJWT(v, text)
	if err != nil {
		r.fail(v, "%v", err)
		return
	}
	key := jwtKey{kind: c.kind, subject: c.subject}
	if c.kind == "user" {
		key.account = r.accountOf(c)
	}
	i, exists := r.jwtAt[key]
	if !exists {
		r.jwtAt[key] = len(r.jwts)
		r.jwts = append(r.jwts, c)
		return
	}
	if c.issuedAt > r.jwts[i].issuedAt {
		r.jwts[i], c = c, r.jwts[i]
	}
	r.olderJWTs = append(r.olderJWTs, c)
}

// jwtKey is the same for the JWTs that replace each other.
type jwtKey struct{ kind, subject, account string }

// accountOf returns the public key of the account in whose name a user's JWT or an activation was signed.
func (r *reader) accountOf(c claims) string {
	if account := r.text(c.nats.get("issuer_account")); account != "" {
		return account
	}
	return c.issuer
}
