package oldconf

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// maxTemplatePatterns limits how many patterns one permission template of a scoped signing key can expand to.
const maxTemplatePatterns = 4096

// readUserJWT adds the user that userJWT describes to its account, with the permissions that nats-server would give it.
// If the servers would reject the user, the user's RejectReason says why. operators are the trusted operators' JWTs, if
// known.
//
// The permissions come from the user's own JWT, from the template of a scoped signing key, or else from the account's
// defaults.
func (r *reader) readUserJWT(userJWT claims, operators []claims) {
	accountJWT, isKnown := r.accountJWT(r.issuerAccount(userJWT))
	if !isKnown {
		// The account's JWT is missing. Leave the user out, and have the plan report that.
		r.flagKnownSetting(userJWT.nats, "users.without_account", "")
		return
	}

	// Start with the permissions in the user's own JWT.
	account := r.Account(accountJWT.subject)
	user := User{Name: userJWT.name, NKey: userJWT.subject, At: userJWT.nats.location(), Login: LoginCreds}
	r.readUserClaims(&user, userJWT.nats, account.ID)

	// Find the key that signed the JWT among the account's keys. A plain signing key is listed as a string. A scoped
	// one is a block, whose template supplies the user's permissions and limits.
	signingKey, isAccountKey := r.findSigningKey(accountJWT, userJWT.issuer)

	// A user with a scoped key must have no permissions of their own. Note whether there are any before the template is
	// read into user.
	hasOwnPermissions := !user.Permissions.isZero() || len(user.Restrictions)+len(user.ConnectionTypes) > 0 || user.Login == LoginBearer
	effectiveClaims := userJWT.nats
	if signingKey.isBlock() { // a scoped signing key
		effectiveClaims = signingKey.get("template")
		r.readUserClaims(&user, effectiveClaims, account.ID)
		r.expandTemplates(&user, userJWT, accountJWT)
	}

	// A JWT omits a limit of 0, so a missing subscription limit allows none.
	if r.number(effectiveClaims.get("subs")) == 0 || r.number(accountJWT.nats.get("limits").get("subs")) == 0 {
		user.Restrictions = append(user.Restrictions, "only without subscriptions")
	}
	if user.Permissions.isZero() { // a user without permissions gets the account's defaults
		r.readUserClaims(&user, accountJWT.nats.get("default_permissions"), account.ID)
	}

	// Find out whether the servers would reject this user.
	isTrusted := func(operator claims) bool {
		_, ok := r.findSigningKey(operator, accountJWT.issuer)
		return ok
	}
	switch {
	case len(operators) > 0 && !slices.ContainsFunc(operators, isTrusted):
		user.RejectReason = "the operator has not signed the JWT of their account"
	case !r.isCurrent(accountJWT):
		user.RejectReason = "the JWT of their account has expired, or is not valid yet"
	case r.number(accountJWT.nats.get("limits").get("conn")) == 0:
		user.RejectReason = reasonNoConnections
	case !r.isCurrent(userJWT):
		user.RejectReason = "their JWT has expired, or is not valid yet"
	case !isAccountKey:
		user.RejectReason = "the key that has signed their JWT is no signing key of the account"
	case userJWT.issuer == accountJWT.subject && r.isEnabled(accountJWT.nats.get("strict_signing_key_usage")):
		user.RejectReason = "their account accepts only JWTs of its signing keys"
	case r.isRevoked(accountJWT.nats.get("revocations"), userJWT):
		user.RejectReason = "their JWT is revoked"
	case signingKey.isBlock() && hasOwnPermissions:
		user.RejectReason = "their JWT has rights of its own, although a scoped key has signed it"
	case user.Login == LoginBearer && r.isEnabled(accountJWT.nats.get("limits").get("disallow_bearer")):
		user.RejectReason = "their account allows no bearer JWT"
	}

	user.ExpiresAt = firstExpiry(userJWT, accountJWT)
	account.Users = append(account.Users, user)
}

// firstExpiry returns when the first of the JWTs expires, or nil if none does.
func firstExpiry(jwts ...claims) (first *time.Time) {
	for _, jwt := range jwts {
		if jwt.expiresAt == 0 {
			continue
		}
		expiry := time.Unix(jwt.expiresAt, 0).UTC()
		if first == nil || expiry.Before(*first) {
			first = &expiry
		}
	}
	return first
}

// readUserClaims reads permissions and login restrictions into u. v is a user's JWT, the template of a scoped signing
// key, or an account's default permissions.
func (r *reader) readUserClaims(u *User, v value, account string) {
	restrictIf := func(applies bool, format string, args ...any) {
		if applies {
			u.Restrictions = append(u.Restrictions, fmt.Sprintf(format, args...))
		}
	}

	for _, field := range r.fields(v) {
		switch field.key {
		case "pub":
			u.Permissions.Publish = r.readPatterns(field, account)
		case "sub":
			u.Permissions.Subscribe = r.readPatterns(field, account)
		case "resp":
			u.Permissions.Responses = &Responses{Max: r.number(field.get("max")), Expires: time.Duration(r.number(field.get("ttl")))}
		case "bearer_token":
			if r.isEnabled(field) {
				u.Login = LoginBearer
			}
		case "allowed_connection_types":
			u.ConnectionTypes = r.connectionTypes(field)
		case "proxy_required":
			restrictIf(r.isEnabled(field), "%s", restrictionProxyOnly)
		case "src":
			restrictIf(len(r.items(field)) > 0, "only from %s", strings.Join(r.texts(field), " "))
		case "times":
			restrictIf(len(r.items(field)) > 0, "only at certain times of the day")
		case "subs", "data", "payload":
			restrictIf(r.isEffectiveLimit(field), "only with the limit %s=%d", field.key, r.limit(field))
		case "issuer_account", "times_location": // neither restricts the user by itself
		default:
			r.recordOtherClaim(field, "users.", "", account)
		}
	}
}

// expandTemplates expands templates such as {{name()}} in the permissions that u got from a scoped signing key. As in
// nats-server, an allowed pattern with a missing tag is dropped, and a denied pattern with a missing tag keeps the user
// from logging in.
func (r *reader) expandTemplates(u *User, user, account claims) {
	for _, list := range []*bus.SubjectPatterns{&u.Permissions.Publish, &u.Permissions.Subscribe} {
		var expanded bus.SubjectPatterns
		for _, pattern := range list.Allow {
			expanded.Allow = append(expanded.Allow, r.expandTemplate(pattern, user, account)...)
		}

		for _, pattern := range list.Deny {
			patterns := r.expandTemplate(pattern, user, account)
			if len(patterns) == 0 {
				u.RejectReason = "a denied pattern of their signing key needs a tag that they lack"
			}
			expanded.Deny = append(expanded.Deny, patterns...)
		}

		// An empty allow list would allow everything, so deny everything instead.
		if len(list.Allow) > 0 && len(expanded.Allow) == 0 {
			expanded.Deny = append(expanded.Deny, ">")
		}
		*list = expanded
	}
}

var (
	templatePattern = regexp.MustCompile(`{{2}[^}]+}{2}`)
	tagCallPattern  = regexp.MustCompile(`^(account-)?tag\((.*)\)$`)
)

// expandTemplate replaces each template call in pattern, such as {{name()}} or {{tag(team)}}, with its values, and
// returns every combination. It returns nil if a call has no value, or if there are too many combinations.
func (r *reader) expandTemplate(pattern string, user, account claims) []string {
	patterns := []string{""}
	consumed := 0 // length of the part of pattern that has been expanded
	for _, span := range templatePattern.FindAllStringIndex(pattern, -1) {
		// The offsets of 2 strip the "{{" and "}}".
		values := r.templateValues(strings.ToLower(strings.TrimSpace(pattern[span[0]+2:span[1]-2])), user, account)
		if len(patterns)*len(values) > maxTemplatePatterns {
			return nil
		}

		var extended []string
		for _, prefix := range patterns {
			for _, text := range values {
				if !r.countValues(user.nats, 1+(len(prefix)+len(text)+len(pattern))/bytesPerValue) {
					return nil
				}
				extended = append(extended, prefix+pattern[consumed:span[0]]+text)
			}
		}
		patterns = extended
		consumed = span[1]
	}

	for i := range patterns {
		patterns[i] += pattern[consumed:]
	}
	return patterns
}

// templateValues returns the values of a permission template call such as name() or tag(team). It omits empty values,
// and values that contain a space, which would turn the rest of a pattern into a queue group.
func (r *reader) templateValues(call string, user, account claims) (values []string) {
	fixed := map[string]string{"name()": user.name, "subject()": user.subject, "account-name()": account.name, "account-subject()": account.subject}
	if text, ok := fixed[call]; ok {
		values = []string{text}
	}

	// tag(NAME) yields the value of each of the user's NAME:VALUE tags. account-tag(NAME) uses the account's tags.
	if match := tagCallPattern.FindStringSubmatch(call); match != nil {
		owner := user
		if match[1] != "" { // the call has the prefix "account-"
			owner = account
		}
		for _, tag := range r.texts(owner.nats.get("tags")) {
			if text, ok := strings.CutPrefix(tag, match[2]+":"); ok {
				values = append(values, text)
			}
		}
	}

	return slices.DeleteFunc(values, func(text string) bool { return len(strings.Fields(text)) != 1 })
}
