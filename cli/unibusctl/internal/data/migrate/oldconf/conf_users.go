package oldconf

import (
	"slices"
	"strings"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

const defaultSystemAccount = "$SYS"

func (r *reader) globalAccount(v value) *Account {
	if r.Account(GlobalAccount) == nil {
		r.appendAccount(&Account{Name: GlobalAccount, ID: GlobalAccount, At: v.at()})
	}
	return r.Account(GlobalAccount)
}

func (r *reader) readAuthorization(v value) {
	r.hasAuthBlock = true
	var list value
	var defaults *Permissions
	var defaultsAt value
	single := User{At: v.at()}
	for _, field := range r.fields(v) {
		switch field.name() {
		case "user", "username":
			single.Name = r.text(field)
			single.Login = LoginPassword
		case "pass", "password":
		case "token":
			if field.raw != "" {
				single.Login = LoginToken
			}
		case "users":
			list = field
		case "default_permission", "default_permissions", "permissions":
			defaults = new(r.readPermissions(field, GlobalAccount))
			defaultsAt = field
		case "auth_callout", "auth_hook":
			r.note(field, "auth_callout", "")
		default:
			r.noteOther(field, "authorization.", "timeout proxy_required", "")
		}
	}
	users := r.readUsers(list, defaults, GlobalAccount)
	if single.Name != "" || single.Login == LoginToken {
		users = append(users, single)
		if defaults != nil { // the server applies them only to a list of users
			r.note(defaultsAt, "authorization.permissions", GlobalAccount)
		}
	}
	if len(users) > 0 {
		global := r.globalAccount(v)
		global.Users = append(global.Users, users...)
	}
}

// readUsers reads a list of users. Those without permissions get defaults, which may be nil.
func (r *reader) readUsers(list value, defaults *Permissions, account string) (users []User) {
	for _, item := range r.items(list) {
		u := User{At: item.at(), Login: LoginPassword}
		hasPermissions := false
		for i, field := range r.fields(item) {
			if i == 0 { // for a block in a list, the parser gives the line of its end
				u.At = field.at()
			}
			switch field.name() {
			case "user", "username":
				u.Name = r.text(field)
			case "pass", "password":
			case "nkey":
				u.Login = LoginNKey
				if u.NKey = r.text(field); !nkeys.IsValidPublicUserKey(u.NKey) {
					r.fail(field, "nkey must be the public key of a user, which begins with U and has 56 characters")
				}
			case "permission", "permissions", "authorization":
				r.failIfRepeated(field, &hasPermissions)
				u.Permissions = r.readPermissions(field, account)
			case "allowed_connection_types", "connection_types", "clients":
				u.ConnectionTypes = r.connectionTypes(field)
			case "proxy_required":
				if r.isOn(field) {
					u.Restrictions = append(u.Restrictions, onlyThroughProxy)
				}
			default:
				r.noteOther(field, "users.", "", account)
			}
		}
		if u.Name == "" && u.NKey == "" {
			r.fail(item, "each entry in the users list needs a user or an nkey field")
		}
		if !hasPermissions && defaults != nil {
			u.Permissions = *defaults
		}
		users = append(users, u)
	}
	return users
}

const (
	onlyThroughProxy = "only through a trusted proxy"
	noConnections    = "their account may have no connection"
)

func (r *reader) connectionTypes(v value) (types []string) {
	for _, name := range r.texts(v) {
		types = append(types, strings.ToUpper(name))
	}
	return types
}

// failIfRepeated refuses a setting that a block has twice, under different spellings. nats-server takes either value, and may
// take another at each start.
func (r *reader) failIfRepeated(v value, isSeen *bool) {
	if *isSeen {
		r.fail(v, "%s repeats a setting of its block in another spelling, and nats-server picks one at random: remove one", term.Quote(v.key))
	}
	*isSeen = true
}

func (r *reader) readPermissions(v value, account string) (p Permissions) {
	var hasPublish, hasSubscribe, hasResponses bool
	for _, field := range r.fields(v) {
		switch field.name() {
		case "pub", "publish", "import":
			r.failIfRepeated(field, &hasPublish)
			p.Publish = r.readPatterns(field, account)
		case "sub", "subscribe", "export":
			r.failIfRepeated(field, &hasSubscribe)
			p.Subscribe = r.readPatterns(field, account)
		case "allow_responses", "publish_allow_responses":
			r.failIfRepeated(field, &hasResponses)
			p.Responses = r.readResponses(field, account)
		default:
			r.noteOther(field, "permissions.", "", account)
		}
	}
	return p
}

func (r *reader) readPatterns(v value, account string) (p bus.SubjectPatterns) {
	readAllow := func(list value) {
		if p.Allow = r.texts(list); len(p.Allow) == 0 {
			r.note(list, "permissions.empty", account)
		}
	}
	if !v.isBlock() {
		readAllow(v)
		return p
	}
	var hasAllow, hasDeny bool
	for _, field := range r.fields(v) {
		switch field.name() {
		case "allow":
			r.failIfRepeated(field, &hasAllow)
			readAllow(field)
		case "deny":
			r.failIfRepeated(field, &hasDeny)
			p.Deny = r.texts(field)
		default:
			r.noteOther(field, "permissions."+v.name()+".", "", account)
		}
	}
	return p
}

func (r *reader) readResponses(v value, account string) *Responses {
	responses := &Responses{}
	if !v.isBlock() && !r.isOn(v) {
		return nil
	}
	if !v.isBlock() {
		return responses
	}
	for _, field := range r.fields(v) {
		switch field.name() {
		case "max", "max_msgs", "max_messages", "max_responses":
			responses.Max = r.number(field)
		case "expires", "expiration", "ttl":
			responses.Expires = r.duration(field)
		default:
			r.noteOther(field, "allow_responses.", "", account)
		}
	}
	return responses
}

// finishConfUsers applies the settings that change how users log in, and adds the user that stands for clients without a login.
func (r *reader) finishConfUsers() {
	hasUsers := false
	for _, a := range r.Accounts {
		for i := range a.Users {
			u := &a.Users[i]
			hasUsers = true
			switch {
			case r.noAuthUser != "" && (u.Name == r.noAuthUser || u.NKey == r.noAuthUser):
				u.Login = LoginNone
			case r.mapsCertificate && u.Login == LoginPassword:
				u.Login = LoginCertificate
			}
		}
	}
	isApplication := func(a *Account) bool {
		return a.ID != GlobalAccount && a.ID != r.system && a.ID != defaultSystemAccount
	}
	hasAccounts := slices.ContainsFunc(r.Accounts, isApplication)
	// If only the system account has a login, the server still admits clients without one.
	if isOpenBesideSystem := !hasAccounts && !r.hasAuthBlock && r.noAuthUser == ""; !hasUsers || isOpenBesideSystem {
		global := r.globalAccount(value{})
		global.Users = append(global.Users, User{Login: LoginNone})
	}
	if global := r.Account(GlobalAccount); global != nil {
		global.HasJetStream = r.Server.HasJetStream && !hasAccounts
	}
}
