package oldconf

import (
	"cmp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/account/applimit"
)

// ignoredClaims lists the JWT fields that either don't affect clients, or are read elsewhere.
const ignoredClaims = "type version tags description info_url public_key name"

func isOneOf(word, words string) bool { return slices.Contains(strings.Fields(words), word) }

func (r *reader) jwtsOfKind(kind string) []claims {
	return slices.DeleteFunc(slices.Clone(r.jwts), func(c claims) bool { return c.kind != kind })
}

func (r *reader) accountJWT(accountKey string) (claims, bool) {
	i, exists := r.jwtIndex[jwtKey{kind: "account", subject: accountKey}]
	if !exists {
		return claims{}, false
	}
	return r.jwts[i], true
}

// readOperatorMode builds the installation's accounts and users from the JWTs that have been collected, in place of any
// accounts from the configuration file. It sets r.err if the inputs don't describe exactly one installation.
func (r *reader) readOperatorMode() {
	operators := r.jwtsOfKind("operator")
	accounts := r.jwtsOfKind("account")

	switch {
	case len(accounts) == 0:
		r.err = bus.E(bus.Invalid, "the old cluster is in operator mode, but the paths you specified contain no account JWTs").
			WithHint("also pass the operator's nsc directory, such as ~/.local/share/nats/nsc/stores/NAME")
	case slices.ContainsFunc(r.Accounts, func(a *Account) bool { return len(a.Users) > 0 }):
		r.err = bus.E(bus.Invalid, "cannot combine the JWTs with this configuration file: the file defines users of its own, "+
			"so its server doesn't accept JWTs").
			WithHint("pass either the configuration file or the JWTs, but not both")
	case len(operators) > 1 && !r.isOperatorMode: // several are allowed only if a configuration file is in operator mode
		r.err = bus.E(bus.Invalid, "only one NATS operator can be migrated at a time, but %s and %s are different operators",
			operators[0].nats.location(), operators[1].nats.location()).
			WithHint("pass the directory of a single operator")
	}

	// Replace any accounts from the configuration file.
	r.Accounts = nil
	clear(r.accountsByID)
	r.isOperatorMode = true
	for _, operator := range operators {
		r.systemAccountID = cmp.Or(r.systemAccountID, r.text(operator.nats.get("system_account")))
	}

	// Read all accounts first, because imports and users refer to them.
	for _, account := range accounts {
		r.appendAccount(r.readAccountJWT(account))
	}
	for _, account := range accounts {
		for _, item := range r.items(account.nats.get("imports")) {
			r.readImportClaim(r.Account(account.subject), item)
		}
	}

	for _, user := range r.jwtsOfKind("user") {
		r.readUserJWT(user, operators)
	}
	r.readRevokedKeys(accounts)
}

// readRevokedKeys fills in r.RevokedKeys with the keys of users who have a revoked JWT, and marks the accounts that
// have revoked all their users. accounts are the account JWTs.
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

	// Also include superseded user JWTs that were withdrawn without naming the user: by revoking all users, or by
	// removing the key that signed them.
	for _, jwt := range r.olderJWTs {
		account, isKnown := r.accountJWT(r.issuerAccount(jwt))
		if jwt.kind != "user" || !isKnown {
			continue
		}
		if _, isSigned := r.findSigningKey(account, jwt.issuer); !isSigned || r.isRevoked(account.nats.get("revocations"), jwt) {
			r.RevokedKeys[jwt.subject] = true
		}
	}
}

// findSigningKey reports whether key may sign on behalf of owner, an operator or account: it is either a signing key or
// the owner's own key. entry is the matching item of the signing keys, which is an object if the key is scoped.
func (r *reader) findSigningKey(owner claims, key string) (entry value, ok bool) {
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

// readAccountJWT converts an account JWT into an Account, without its imports and users.
func (r *reader) readAccountJWT(jwt claims) *Account {
	a := &Account{Name: cmp.Or(jwt.name, jwt.subject), ID: jwt.subject, At: jwt.nats.location()}
	for _, field := range r.fields(jwt.nats) {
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
				r.flagKnownSetting(field, "auth_callout", a.ID)
			}
		case "trace":
			r.flagKnownSetting(field, "tracing", a.ID)
		case "imports", "signing_keys", "strict_signing_key_usage", "revocations", "default_permissions": // read elsewhere, with the imports and users
		default:
			r.recordOtherClaim(field, "accounts.", "cluster_traffic", a.ID)
		}
	}
	return a
}

// recordOtherClaim records a JWT field as flagUnhandledSetting does, unless the field is one of the ignoredClaims.
func (r *reader) recordOtherClaim(v value, prefix, known, account string) {
	if !isOneOf(v.key, ignoredClaims) {
		r.flagUnhandledSetting(v, prefix, known, account)
	}
}

// readLimitClaims reads the limits in an account JWT, or in one of its JetStream tiers, and combines them with the
// limits of the tiers read so far. In a JWT, 0 allows nothing, and -1 means no limit.
func (r *reader) readLimitClaims(a *Account, v value) {
	for _, field := range r.fields(v) {
		if limit, ok := applimit.ByClaim(field.key); ok {
			r.readLimitClaim(a, limit, field)
			continue
		}

		// The remaining claims have no equivalent among unibus's account limits.
		switch field.key {
		case "tiered_limits":
			for _, tier := range r.fields(field) {
				r.readLimitClaims(a, tier)
			}
		case "imports", "exports", "wildcards", "leaf", "disallow_bearer": // these limit only what the JWTs may say
		case "max_bytes_required":
			r.flagKnownSetting(field, "limits."+field.key, a.ID)
		case "subs", "data", "payload", "max_ack_pending", "mem_max_stream_bytes", "disk_max_stream_bytes":
			if r.isEffectiveLimit(field) {
				r.flagKnownSetting(field, "limits."+field.key, a.ID)
			}
		default:
			r.flagUnhandledSetting(field, "limits.", "", a.ID)
		}
	}
}

// readLimitClaim merges one limit from an account JWT into a.Limits. A JWT can set the same limit for several JetStream
// tiers, in which case the account gets their sum or their maximum, depending on the limit.
func (r *reader) readLimitClaim(a *Account, limit applimit.Limit, v value) {
	if limit.IsStorage() && r.number(v) != 0 {
		a.HasJetStream = true
	}

	soFar := limit.Get(a.Limits)
	if tierValue := r.accountLimit(limit, v); limit.SumsJWTTiers {
		limit.Set(&a.Limits, soFar+tierValue)
	} else {
		limit.Set(&a.Limits, max(soFar, tierValue))
	}
}

// isEffectiveLimit reports whether a limit claim restricts anything. A payload limit counts only if it is below the
// servers' limit, because the nats CLI writes the default into each JWT.
func (r *reader) isEffectiveLimit(v value) bool {
	const defaultMaxPayload = 1 << 20
	isServerPayloadLimit := v.key == "payload" && r.limit(v) >= max(r.Server.MaxPayload, defaultMaxPayload)
	return r.limit(v) > 0 && !isServerPayloadLimit
}

// readExportClaim parses one entry of the "exports" list in account a's JWT.
func (r *reader) readExportClaim(a *Account, v value) Export {
	export := Export{At: v.location()}
	for _, field := range r.fields(v) {
		switch field.key {
		case "subject":
			export.Subject = r.text(field)
		case "type":
			export.IsService = r.text(field) == "service"
		case "token_req":
			export.IsPrivate = r.isEnabled(field)
		case "account_token_position":
			export.AccountPosition = r.countLimit(field)
		case "response_type":
			export.HasManyResponses = r.text(field) != "Singleton"
		case "response_threshold":
			r.flagKnownSetting(field, "exports.response_threshold", a.ID)
		case "service_latency", "allow_trace":
			r.flagKnownSetting(field, "tracing", a.ID)
		case "revocations", "advertise": // isImportAuthorized reads the revocations; advertising doesn't affect access
		default:
			r.recordOtherClaim(field, "exports.", "", a.ID)
		}
	}
	return export
}

// readImportClaim parses one entry of the "imports" list in account a's JWT, and adds it to a.Imports. An import that
// lacks a valid activation token is recorded for the plan to report instead.
func (r *reader) readImportClaim(a *Account, v value) {
	imp := Import{At: v.location()}
	legacyTo := ""
	for _, field := range r.fields(v) {
		switch field.key {
		case "account":
			imp.From = r.text(field)
		case "subject":
			imp.Subject = r.text(field)
		case "local_subject":
			imp.As = r.text(field)
		case "to":
			legacyTo = r.text(field)
		case "type":
			imp.IsService = r.text(field) == "service"
		case "allow_trace":
			r.flagKnownSetting(field, "tracing", a.ID)
		case "token": // the activation token is checked below
		default:
			r.recordOtherClaim(field, "imports.", "share", a.ID)
		}
	}

	// Work out the subject in the importing account, unless "local_subject" gave it. Older JWTs use "to" instead.
	switch {
	case imp.As != "":
	case legacyTo == "":
		imp.As = imp.Subject
	case imp.IsService: // "subject" is the importer's subject, and "to" is the exporter's
		imp.As = imp.Subject
		imp.Subject = legacyTo
	default:
		imp.As = withPrefix(legacyTo, imp.Subject)
	}

	if r.isImportAuthorized(a, imp, v.get("token")) {
		a.Imports = append(a.Imports, imp)
	} else {
		r.flagKnownSetting(v, "imports.inactive", a.ID)
	}
}

// isImportAuthorized reports whether the old servers' activation rules allow an import. A private export can be
// imported only with a valid activation token. So the result is false if only private exports cover the import, and
// token is valid for none of them. An import that no export covers is left for the plan to report.
//
// If token is valid for a private export, the importer is added to that export's Importers.
func (r *reader) isImportAuthorized(importer *Account, imp Import, token value) bool {
	exporter, isKnown := r.accountJWT(imp.From)
	if !isKnown {
		return true // the plan reports the missing exporter
	}

	activation, err := r.decodeJWT(token, r.text(token))
	_, isSigned := r.findSigningKey(exporter, activation.issuer)
	isTokenValid := err == nil && isSigned && activation.subject == importer.ID && r.isCurrent(activation) &&
		wildcard.Covers(r.text(activation.nats.get("subject")), imp.Subject)

	isRejected := false
	for n, exportClaim := range r.items(exporter.nats.get("exports")) {
		export := &r.Account(imp.From).Exports[n] // Exports is in the same order as the JWT's list
		switch {
		case export.IsService != imp.IsService || !wildcard.Covers(export.Subject, imp.Subject): // this export doesn't cover the import
		case !export.IsPrivate:
			return true
		case isTokenValid && !r.isRevoked(exportClaim.get("revocations"), activation):
			export.Importers = append(export.Importers, importer.ID)
			if activation.expiresAt != 0 {
				r.flagKnownSetting(token, "imports.expires", importer.ID)
			}
			return true
		default:
			isRejected = true
		}
	}
	return !isRejected
}

// isCurrent reports whether a JWT has become valid and hasn't expired.
func (r *reader) isCurrent(c claims) bool {
	return c.notBefore <= r.now.Unix() && (c.expiresAt == 0 || c.expiresAt > r.now.Unix())
}
