package oldconf

import (
	"slices"
	"strings"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

const defaultSystemAccount = "$SYS"

// globalAccount returns the global account. If it doesn't exist yet, it is created with v as its location.
func (r *reader) globalAccount(v value) *Account {
	if r.Account(GlobalAccount) == nil {
		r.appendAccount(&Account{Name: GlobalAccount, ID: GlobalAccount, At: v.location()})
	}
	return r.Account(GlobalAccount)
}

// readAuthorization reads the top-level "authorization" block, and adds its users to the global account. The block can
// have a list of users, a single user, or a token. Settings that can't be migrated are flagged, so that the migration
// plan reports them.
func (r *reader) readAuthorization(v value) {
	r.hasAuthBlock = true
	var userList value
	var defaults *Permissions
	var defaultsField value
	singleUser := User{At: v.location()}

	for _, field := range r.fields(v) {
		switch field.lowerKey() {
		case "user", "username":
			singleUser.Name = r.text(field)
			singleUser.Login = LoginPassword
		case "pass", "password": // passwords are never kept
		case "token":
			if field.raw != "" {
				singleUser.Login = LoginToken
			}
		case "users":
			userList = field
		case "default_permission", "default_permissions", "permissions":
			defaults = new(r.readPermissions(field, GlobalAccount))
			defaultsField = field
		case "auth_callout", "auth_hook":
			r.flagKnownSetting(field, "auth_callout", "" /* no account */)
		default:
			// Flag any other key, as authorization.KEY. The two known keys are valid settings that aren't migrated, and
			// the rest are flagged as unknown.
			r.flagUnhandledSetting(field, "authorization.", "timeout proxy_required" /* known keys */, "" /* no account */)
		}
	}

	users := r.readUsers(userList, defaults, GlobalAccount)
	if singleUser.Name != "" || singleUser.Login == LoginToken {
		users = append(users, singleUser)

		// nats-server silently ignores permissions that are written beside a single user or token. Flag them, so that
		// the plan explains why this user gets full access.
		if defaults != nil {
			r.flagKnownSetting(defaultsField, "authorization.permissions", GlobalAccount)
		}
	}

	if len(users) > 0 {
		global := r.globalAccount(v)
		global.Users = append(global.Users, users...)
	}
}

// readUsers parses a list of users in a configuration file. Users without their own permissions get defaults, which may
// be nil.
func (r *reader) readUsers(list value, defaults *Permissions, account string) (users []User) {
	for _, item := range r.items(list) {
		user := User{At: item.location(), Login: LoginPassword}
		hasPermissions := false
		for i, field := range r.fields(item) {
			if i == 0 { // the parser locates a block in a list at its last line, so use the first field's line
				user.At = field.location()
			}
			switch field.lowerKey() {
			case "user", "username":
				user.Name = r.text(field)
			case "pass", "password": // passwords are never kept
			case "nkey":
				user.Login = LoginNKey
				user.NKey = r.text(field)
				if !nkeys.IsValidPublicUserKey(user.NKey) || nkeys.Algorithm(user.NKey) != nkeys.AlgEd25519 {
					r.fail(field, "nkey must be the public key of a user, which begins with U and has 56 characters")
				}
			case "permission", "permissions", "authorization":
				r.failIfRepeated(field, &hasPermissions)
				user.Permissions = r.readPermissions(field, account)
			case "allowed_connection_types", "connection_types", "clients":
				user.ConnectionTypes = r.connectionTypes(field)
			case "proxy_required":
				if r.isEnabled(field) {
					user.Restrictions = append(user.Restrictions, restrictionProxyOnly)
				}
			default:
				r.flagUnhandledSetting(field, "users.", "", account)
			}
		}

		if user.Name == "" && user.NKey == "" {
			r.fail(item, "each entry in the users list needs a user or an nkey field")
		}
		if !hasPermissions && defaults != nil {
			user.Permissions = *defaults
		}
		users = append(users, user)
	}
	return users
}

const (
	restrictionProxyOnly = "only through a trusted proxy"
	reasonNoConnections  = "their account may have no connection"
)

func (r *reader) connectionTypes(v value) (types []string) {
	for _, name := range r.texts(v) {
		types = append(types, strings.ToUpper(name))
	}
	return types
}

// failIfRepeated records an error if *isSeen shows that the block already had this setting under another spelling, and
// then sets *isSeen. nats-server uses either value, and may pick a different one at each start.
func (r *reader) failIfRepeated(v value, isSeen *bool) {
	if *isSeen {
		r.fail(v, "%s repeats a setting of its block in another spelling, and nats-server picks one at random: remove one", wording.Quote(v.key))
	}
	*isSeen = true
}

// readPermissions parses a permissions block in a configuration file.
func (r *reader) readPermissions(v value, account string) (p Permissions) {
	var hasPublish, hasSubscribe, hasResponses bool
	for _, field := range r.fields(v) {
		switch field.lowerKey() {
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
			r.flagUnhandledSetting(field, "permissions.", "", account)
		}
	}
	return p
}

// readPatterns parses the publish or subscribe permissions in v, which is either a list of allowed subjects or a block
// with "allow" and "deny" lists.
func (r *reader) readPatterns(v value, account string) (p bus.SubjectPatterns) {
	readAllow := func(list value) {
		// In nats-server, an empty allow list allows everything. That is surprising, so the plan points it out.
		p.Allow = r.texts(list)
		if len(p.Allow) == 0 {
			r.flagKnownSetting(list, "permissions.empty", account)
		}
	}

	if !v.isBlock() {
		readAllow(v)
		return p
	}

	var hasAllow, hasDeny bool
	for _, field := range r.fields(v) {
		switch field.lowerKey() {
		case "allow":
			r.failIfRepeated(field, &hasAllow)
			readAllow(field)
		case "deny":
			r.failIfRepeated(field, &hasDeny)
			p.Deny = r.texts(field)
		default:
			r.flagUnhandledSetting(field, "permissions."+v.lowerKey()+".", "", account)
		}
	}
	return p
}

// readResponses parses an allow_responses setting, which is either an on/off value or a block of limits. It returns nil
// if the setting is off.
func (r *reader) readResponses(v value, account string) *Responses {
	responses := &Responses{}
	if !v.isBlock() && !r.isEnabled(v) {
		return nil
	}
	if !v.isBlock() {
		return responses
	}

	for _, field := range r.fields(v) {
		switch field.lowerKey() {
		case "max", "max_msgs", "max_messages", "max_responses":
			responses.Max = r.number(field)
		case "expires", "expiration", "ttl":
			responses.Expires = r.duration(field)
		default:
			r.flagUnhandledSetting(field, "allow_responses.", "", account)
		}
	}
	return responses
}

// finishConfUsers runs after the whole configuration file has been read. It applies the server settings that change how
// users log in, and adds a user to represent anonymous clients if the server accepts them.
func (r *reader) finishConfUsers() {
	hasUsers := false
	for _, a := range r.Accounts {
		for i := range a.Users {
			u := &a.Users[i]
			hasUsers = true
			switch {
			case r.noAuthUser != "" && (u.Name == r.noAuthUser || u.NKey == r.noAuthUser): // the user whom no_auth_user assigns to anonymous clients
				u.Login = LoginNone
			case r.hasVerifyAndMap && u.Login == LoginPassword: // verify_and_map identifies users by their TLS certificates
				u.Login = LoginCertificate
			}
		}
	}

	isAppAccount := func(a *Account) bool {
		return a.ID != GlobalAccount && a.ID != r.systemAccountID && a.ID != defaultSystemAccount
	}
	hasAppAccounts := slices.ContainsFunc(r.Accounts, isAppAccount)
	// The server accepts anonymous clients if it has no users at all. It also does if the only users are in the system
	// account, and there is neither an authorization block nor a no_auth_user.
	onlySystemNeedsLogin := !hasAppAccounts && !r.hasAuthBlock && r.noAuthUser == ""
	if !hasUsers || onlySystemNeedsLogin {
		global := r.globalAccount(value{})
		global.Users = append(global.Users, User{Login: LoginNone})
	}

	// The global account has JetStream only if the configuration defines no application accounts.
	if global := r.Account(GlobalAccount); global != nil {
		global.HasJetStream = r.Server.HasJetStream && !hasAppAccounts
	}
}
