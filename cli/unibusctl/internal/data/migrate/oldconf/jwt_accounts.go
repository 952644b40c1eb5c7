package oldconf

import (
	"cmp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/applimit"
	"unibus.internal/internal/wildcard"
)

// descriptiveClaims are the fields of a JWT that change nothing for a client, or that another function reads.
const descriptiveClaims = "type version tags description info_url public_key name"

func isOneOf(word, words string) bool { return slices.Contains(strings.Fields(words), word) }

func (r *reader) jwtsOf(kind string) []claims {
	return slices.DeleteFunc(slices.Clone(r.jwts), func(c claims) bool { return c.kind != kind })
}

func (r *reader) jwtOf(account string) (claims, bool) {
	i, exists := r.jwtAt[jwtKey{kind: "account", subject: account}]
	if !exists {
		return claims{}, false
	}
	return r.jwts[i], true
}

func (r *reader) readOperatorMode() {
	operators := r.jwtsOf("operator")
	accounts := r.jwtsOf("account")
	switch {
	case len(accounts) == 0:
		r.err = bus.E(bus.Invalid, "the old cluster is in operator mode, but the paths you specified contain no account JWTs").
			WithHint("also pass the operator's nsc directory, such as ~/.local/share/nats/nsc/stores/NAME")
	case slices.ContainsFunc(r.Accounts, func(a *Account) bool { return len(a.Users) > 0 }):
		r.err = bus.E(bus.Invalid, "cannot combine the JWTs with this configuration file: the file defines users of its own, "+
			"so its server doesn't accept JWTs").
			WithHint("pass either the configuration file or the JWTs, but not both")
	case len(operators) > 1 && !r.isOperatorMode:
		r.err = bus.E(bus.Invalid, "only one NATS operator can be migrated at a time, but %s and %s are different operators",
			operators[0].nats.at(), operators[1].nats.at()).
			WithHint("pass the directory of a single operator")
	}
	r.Accounts = nil
	clear(r.accountsByID)
	r.isOperatorMode = true
	for _, operator := range operators {
		r.system = cmp.Or(r.system, r.text(operator.nats.get("system_account")))
	}
	for _, c := range accounts {
		r.appendAccount(r.readAccountJWT(c))
	}
	for _, c := range accounts {
		for _, item := range r.items(c.nats.get("imports")) {
			r.readImportClaim(r.Account(c.subject), item)
		}
	}
	for _, c := range r.jwtsOf("user") {
		r.readUserJWT(c, operators)
	}
	r.readRevokedKeys(accounts)
}

// readRevokedKeys finds the keys that a revocation names, and those of the older JWTs that are withdrawn in another way: by a
// revocation of all users, or by the removal of their signing key.
func (r *reader) readRevokedKeys(accounts []claims) {
	r.RevokedKeys = map[string]bool{}
	for _, account := range accounts {
		for _, entry := range r.fields(account.nats.get("revocations")) {
			if entry.key == "*" {
				r.Account(account.subject).HasRevokedAll = true
			} else {
				r.RevokedKeys[entry.key] = true
			}
		}
	}
	for _, c := range r.olderJWTs {
		account, isKnown := r.jwtOf(r.issuerAccount(c))
		if c.kind != "user" || !isKnown {
			continue
		}
		if _, isSigned := r.signer(account, c.issuer); !isSigned || r.isRevoked(account.nats.get("revocations"), c) {
			r.RevokedKeys[c.subject] = true
		}
	}
}

// signer returns the entry of key among the signing keys of an operator or account, which for a scoped key is an object.
func (r *reader) signer(owner claims, key string) (entry value, ok bool) {
	for _, item := range r.items(owner.nats.get("signing_keys")) {
		if item.raw == key || item.get("key").raw == key {
			return item, true
		}
	}
	return value{}, key == owner.subject
}

// isRevoked reports whether a list of revocations covers a JWT.
func (r *reader) isRevoked(revocations value, c claims) bool {
	return slices.ContainsFunc([]string{c.subject, "*"}, func(key string) bool {
		return revocations.get(key).raw != nil && r.number(revocations.get(key)) >= c.issuedAt
	})
}

func (r *reader) readAccountJWT(c claims) *Account {
	a := &Account{Name: cmp.Or(c.name, c.subject), ID: c.subject, At: c.nats.at()}
	for _, field := range r.fields(c.nats) {
		switch field.key {
		case "limits":
			r.readLimitClaims(a, field)
		case "mappings":
			r.readMappings(a, field)
		case "exports":
			for _, item := range r.items(field) {
				a.Exports = append(a.Exports, r.readExportClaim(a, item))
			}
		case "authorization":
			if len(r.items(field.get("auth_users"))) > 0 {
				r.note(field, "auth_callout", a.ID)
			}
		case "trace":
			r.note(field, "tracing", a.ID)
		case "imports", "signing_keys", "strict_signing_key_usage", "revocations", "default_permissions": // read with the imports and users
		default:
			r.noteOtherClaim(field, "accounts.", "cluster_traffic", a.ID)
		}
	}
	return a
}

func (r *reader) noteOtherClaim(v value, prefix, known, account string) {
	if !isOneOf(v.key, descriptiveClaims) {
		r.noteOther(v, prefix, known, account)
	}
}

// readLimitClaims reads an account's limits, or the limits of one tier; the tiers add up. In a JWT, 0 allows
// nothing, and -1 means no limit.
func (r *reader) readLimitClaims(a *Account, v value) {
	for _, field := range r.fields(v) {
		if limit, ok := applimit.ByClaim(field.key); ok {
			r.readLimitClaim(a, limit, field)
			continue
		}
		switch field.key {
		case "tiered_limits":
			for _, tier := range r.fields(field) {
				r.readLimitClaims(a, tier)
			}
		case "imports", "exports", "wildcards", "leaf", "disallow_bearer": // they limit what the JWTs may say
		case "max_bytes_required":
			r.note(field, "limits."+field.key, a.ID)
		case "subs", "data", "payload", "max_ack_pending", "mem_max_stream_bytes", "disk_max_stream_bytes":
			if r.isOwnLimit(field) {
				r.note(field, "limits."+field.key, a.ID)
			}
		default:
			r.noteOther(field, "limits.", "", a.ID)
		}
	}
}

func (r *reader) readLimitClaim(a *Account, limit applimit.Limit, v value) {
	if limit.IsStorage() && r.number(v) != 0 {
		a.HasJetStream = true
	}
	ofOtherTiers := limit.Get(a.Limits)
	if n := r.accountLimit(limit, v); limit.TiersAddUp {
		limit.Set(&a.Limits, ofOtherTiers+n)
	} else {
		limit.Set(&a.Limits, max(ofOtherTiers, n))
	}
}

// isOwnLimit reports whether a claim limits anything. A payload limit that is not below the servers' own does not count,
// because the nats CLI writes the default into each JWT.
func (r *reader) isOwnLimit(v value) bool {
	const usualPayload = 1 << 20
	isAsServers := v.key == "payload" && r.limit(v) >= max(r.Server.MaxPayload, usualPayload)
	return r.limit(v) > 0 && !isAsServers
}

func (r *reader) readExportClaim(a *Account, v value) Export {
	e := Export{At: v.at()}
	for _, field := range r.fields(v) {
		switch field.key {
		case "subject":
			e.Subject = r.text(field)
		case "type":
			e.IsService = r.text(field) == "service"
		case "token_req":
			e.IsPrivate = r.isOn(field)
		case "account_token_position":
			e.AccountPosition = r.countLimit(field)
		case "response_type":
			e.HasManyResponses = r.text(field) != "Singleton"
		case "response_threshold":
			r.note(field, "exports.response_threshold", a.ID)
		case "service_latency", "allow_trace":
			r.note(field, "tracing", a.ID)
		case "revocations", "advertise":
		default:
			r.noteOtherClaim(field, "exports.", "", a.ID)
		}
	}
	return e
}

func (r *reader) readImportClaim(a *Account, v value) {
	i := Import{At: v.at()}
	oldTo := ""
	for _, field := range r.fields(v) {
		switch field.key {
		case "account":
			i.From = r.text(field)
		case "subject":
			i.Subject = r.text(field)
		case "local_subject":
			i.As = r.text(field)
		case "to":
			oldTo = r.text(field)
		case "type":
			i.IsService = r.text(field) == "service"
		case "allow_trace":
			r.note(field, "tracing", a.ID)
		case "token":
		default:
			r.noteOtherClaim(field, "imports.", "share", a.ID)
		}
	}
	switch {
	case i.As != "":
	case oldTo == "":
		i.As = i.Subject
	case i.IsService: // here subject is the importer's
		i.As = i.Subject
		i.Subject = oldTo
	default:
		i.As = withPrefix(oldTo, i.Subject)
	}
	if r.isActivated(a, i, v.get("token")) {
		a.Imports = append(a.Imports, i)
	} else {
		r.note(v, "imports.inactive", a.ID)
	}
}

// isActivated reports whether an import is allowed. It is not if only private exports cover the import, and its activation
// token is valid for none of them. If the token is valid for an export, isActivated adds the importer to that export.
func (r *reader) isActivated(importer *Account, i Import, token value) bool {
	exporter, isKnown := r.jwtOf(i.From)
	if !isKnown {
		return true // the plan says that the exporter is missing
	}
	activation, err := decodeJWT(token, r.text(token))
	_, isSigned := r.signer(exporter, activation.issuer)
	isValid := err == nil && isSigned && activation.subject == importer.ID && r.isInForce(activation) &&
		wildcard.Covers(r.text(activation.nats.get("subject")), i.Subject)
	isRefused := false
	for n, claim := range r.items(exporter.nats.get("exports")) {
		e := &r.Account(i.From).Exports[n]
		switch {
		case e.IsService != i.IsService || !wildcard.Covers(e.Subject, i.Subject):
		case !e.IsPrivate:
			return true
		case isValid && !r.isRevoked(claim.get("revocations"), activation):
			e.Importers = append(e.Importers, importer.ID)
			if activation.expiresAt != 0 {
				r.note(token, "imports.expires", importer.ID)
			}
			return true
		default:
			isRefused = true
		}
	}
	return !isRefused
}

func (r *reader) isInForce(c claims) bool {
	return c.notBefore <= r.now.Unix() && (c.expiresAt == 0 || c.expiresAt > r.now.Unix())
}
