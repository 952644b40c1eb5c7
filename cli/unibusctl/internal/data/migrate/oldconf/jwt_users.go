package oldconf

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// maxTemplatePatterns bounds what one pattern of a scoped signing key expands to.
const maxTemplatePatterns = 4096

func (r *reader) readUserJWT(c claims, operators []claims) {
	account, isKnown := r.jwtOf(r.issuerAccount(c))
	if !isKnown {
		r.note(c.nats, "users.without_account", "")
		return
	}
	a := r.Account(account.subject)
	u := User{Name: c.name, NKey: c.subject, At: c.nats.at(), Login: LoginCreds}
	r.readUserClaims(&u, c.nats, a.ID)
	scope, isSigned := r.signer(account, c.issuer)
	hasOwnRights := !u.Permissions.isZero() || len(u.Restrictions)+len(u.ConnectionTypes) > 0 || u.Login == LoginBearer
	limits := c.nats
	if scope.isBlock() {
		limits = scope.get("template")
		r.readUserClaims(&u, limits, a.ID)
		r.expandTemplates(&u, c, account)
	}
	if r.number(limits.get("subs")) == 0 || r.number(account.nats.get("limits").get("subs")) == 0 { // a JWT omits a limit of 0
		u.Restrictions = append(u.Restrictions, "only without subscriptions")
	}
	if u.Permissions.isZero() {
		r.readUserClaims(&u, account.nats.get("default_permissions"), a.ID)
	}
	isTrusted := func(operator claims) bool {
		_, ok := r.signer(operator, account.issuer)
		return ok
	}
	switch {
	case len(operators) > 0 && !slices.ContainsFunc(operators, isTrusted):
		u.RejectReason = "the operator has not signed the JWT of their account"
	case !r.isInForce(account):
		u.RejectReason = "the JWT of their account has expired, or is not valid yet"
	case r.number(account.nats.get("limits").get("conn")) == 0:
		u.RejectReason = reasonNoConnections
	case !r.isInForce(c):
		u.RejectReason = "their JWT has expired, or is not valid yet"
	case !isSigned:
		u.RejectReason = "the key that has signed their JWT is no signing key of the account"
	case c.issuer == account.subject && r.isOn(account.nats.get("strict_signing_key_usage")):
		u.RejectReason = "their account accepts only JWTs of its signing keys"
	case r.isRevoked(account.nats.get("revocations"), c):
		u.RejectReason = "their JWT is revoked"
	case scope.isBlock() && hasOwnRights:
		u.RejectReason = "their JWT has rights of its own, although a scoped key has signed it"
	case u.Login == LoginBearer && r.isOn(account.nats.get("limits").get("disallow_bearer")):
		u.RejectReason = "their account allows no bearer JWT"
	}
	for _, expires := range []int64{c.expiresAt, account.expiresAt} {
		if end := time.Unix(expires, 0).UTC(); expires != 0 && (u.ExpiresAt == nil || end.Before(*u.ExpiresAt)) {
			u.ExpiresAt = &end
		}
	}
	a.Users = append(a.Users, u)
}

// readUserClaims reads the rights in a user's JWT, in the template of a signing key, or in an account's defaults.
func (r *reader) readUserClaims(u *User, v value, account string) {
	restrict := func(applies bool, format string, args ...any) {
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
			if r.isOn(field) {
				u.Login = LoginBearer
			}
		case "allowed_connection_types":
			u.ConnectionTypes = r.connectionTypes(field)
		case "proxy_required":
			restrict(r.isOn(field), "%s", restrictionProxyOnly)
		case "src":
			restrict(len(r.items(field)) > 0, "only from %s", strings.Join(r.texts(field), " "))
		case "times":
			restrict(len(r.items(field)) > 0, "only at certain times of the day")
		case "subs", "data", "payload":
			restrict(r.isOwnLimit(field), "only with the limit %s=%d", field.key, r.limit(field))
		case "issuer_account", "times_location":
		default:
			r.noteOtherClaim(field, "users.", "", account)
		}
	}
}

// expandTemplates fills in the patterns that a user has from a scoped signing key. As in nats-server, an allowed pattern with a
// missing tag is dropped, and a denied pattern with a missing tag keeps the user from logging in.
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

func (r *reader) expandTemplate(pattern string, user, account claims) []string {
	patterns := []string{""}
	end := 0
	for _, span := range templatePattern.FindAllStringIndex(pattern, -1) {
		values := r.templateValues(strings.ToLower(strings.TrimSpace(pattern[span[0]+2:span[1]-2])), user, account)
		if len(patterns)*len(values) > maxTemplatePatterns {
			return nil
		}
		var longer []string
		for _, begun := range patterns {
			for _, text := range values {
				longer = append(longer, begun+pattern[end:span[0]]+text)
			}
		}
		patterns = longer
		end = span[1]
	}
	for i := range patterns {
		patterns[i] += pattern[end:]
	}
	return patterns
}

// templateValues returns the texts for which a call such as name() stands. It leaves out those with a space, which would turn the
// rest of a pattern into a queue group.
func (r *reader) templateValues(call string, user, account claims) (values []string) {
	fixed := map[string]string{"name()": user.name, "subject()": user.subject, "account-name()": account.name, "account-subject()": account.subject}
	if text, ok := fixed[call]; ok {
		values = []string{text}
	}
	if m := tagCallPattern.FindStringSubmatch(call); m != nil {
		owner := user
		if m[1] != "" {
			owner = account
		}
		for _, tag := range r.texts(owner.nats.get("tags")) {
			if text, ok := strings.CutPrefix(tag, m[2]+":"); ok {
				values = append(values, text)
			}
		}
	}
	return slices.DeleteFunc(values, func(text string) bool { return len(strings.Fields(text)) != 1 })
}
