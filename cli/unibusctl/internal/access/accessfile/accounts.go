package accessfile

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"go.yaml.in/yaml/v3"

	"unibus.internal/bus"
)

// Account is one application account's entry in an access file: who may use it. The operator declares the account itself in the
// inventory.
type Account struct {
	Users  map[bus.Handle]Grant `yaml:"users,omitempty" json:"users,omitempty"`
	Groups map[string]Grant     `yaml:"groups,omitempty" json:"groups,omitempty"` // by the name of a group in the section sso
}

// These values of the field access stand for bus.ReadOnlyRights and bus.OwnerRights. The cluster has no such modes.
const (
	readOnlyAccess bus.AccountMode = "read-only"
	ownerAccess    bus.AccountMode = bus.OwnerTerm
)

// Grant is what a user or group may do in an account. A file writes it as a mapping, or for short as just the value of the field access.
type Grant struct {
	Access    bus.AccountMode `yaml:"access,omitempty" json:"access,omitempty"` // empty if there are patterns
	Publish   *Patterns       `yaml:"publish,omitempty" json:"publish,omitempty"`
	Subscribe *Patterns       `yaml:"subscribe,omitempty" json:"subscribe,omitempty"`

	Presets      []bus.Preset `yaml:"presets,omitempty" json:"presets,omitempty"`
	Responses    string       `yaml:"responses,omitempty" json:"responses,omitempty"` // COUNT/TIME
	PrivateInbox bool         `yaml:"private_inbox,omitempty" json:"private_inbox,omitempty"`

	Expires string `yaml:"expires,omitempty" json:"expires,omitempty"` // empty: never

	MaxConnections *int `yaml:"max_connections,omitempty" json:"max_connections,omitempty"` // nil: only the account's limit

	// Then is the lesser grant that takes the place of this one at its expiry.
	Then *LaterGrant `yaml:"then,omitempty" json:"then,omitempty"`
}

// LaterGrant is the Grant that begins when another one expires. It has no Then of its own.
type LaterGrant struct {
	Access         bus.AccountMode `yaml:"access,omitempty" json:"access,omitempty"`
	Publish        *Patterns       `yaml:"publish,omitempty" json:"publish,omitempty"`
	Subscribe      *Patterns       `yaml:"subscribe,omitempty" json:"subscribe,omitempty"`
	Presets        []bus.Preset    `yaml:"presets,omitempty" json:"presets,omitempty"`
	Responses      string          `yaml:"responses,omitempty" json:"responses,omitempty"` // COUNT/TIME
	PrivateInbox   bool            `yaml:"private_inbox,omitempty" json:"private_inbox,omitempty"`
	Expires        string          `yaml:"expires,omitempty" json:"expires,omitempty"`
	MaxConnections *int            `yaml:"max_connections,omitempty" json:"max_connections,omitempty"`
}

// Grant returns g as an ordinary entry.
func (g LaterGrant) Grant() Grant {
	return Grant{
		Access: g.Access, Publish: g.Publish, Subscribe: g.Subscribe, Presets: g.Presets, Responses: g.Responses, PrivateInbox: g.PrivateInbox,
		Expires: g.Expires, MaxConnections: g.MaxConnections,
	}
}

// Patterns are the NATS permissions of one direction.
type Patterns struct {
	Allow []string `yaml:"allow,omitempty" json:"allow,omitempty"`
	Deny  []string `yaml:"deny,omitempty" json:"deny,omitempty"`
}

// grantFields is Grant without its methods.
type grantFields Grant

// UnmarshalYAML decodes a grant from either a mapping or just the value of its access field. It uses the older of the
// YAML library's two signatures, because with the newer one the library accepts unknown fields.
func (g *Grant) UnmarshalYAML(decode func(any) error) error {
	var captured nodeCapture
	if err := decode(&captured); err != nil {
		return err
	}
	if captured.node != nil && captured.node.Kind == yaml.ScalarNode {
		return decode(&g.Access)
	}
	return decode((*grantFields)(g)) // grantFields has no UnmarshalYAML method, which avoids recursion
}

// MarshalYAML writes a grant on one line: as just its access mode if no other field is set, and otherwise as a mapping.
func (g Grant) MarshalYAML() (any, error) {
	if reflect.DeepEqual(g, Grant{Access: g.Access}) {
		return g.Access, nil
	}
	var n yaml.Node
	err := n.Encode(grantFields(g)) // grantFields has no MarshalYAML method, which avoids recursion
	n.Style = yaml.FlowStyle
	return &n, err
}

// Permissions is like permissionsFor, but leaves the {handle} placeholder in the patterns. It is for the entry of a
// group or an invite.
func (g Grant) Permissions() (bus.AccountRights, error) {
	return g.permissionsFor(bus.HandlePlaceholder)
}

// GivesOwnership reports whether the entry makes its user an owner of the account, now or after its expiry.
func (g Grant) GivesOwnership() bool {
	return g.Access == ownerAccess || (g.Then != nil && g.Then.Access == ownerAccess)
}

// mode returns the entry's `access` field, which may be left out if the entry lists individual permissions.
func (g Grant) mode() (bus.AccountMode, error) {
	hasPatterns := g.Publish != nil || g.Subscribe != nil || g.Presets != nil || g.Responses != "" || g.PrivateInbox
	if g.Access == "" && !hasPatterns {
		return "", errors.New("the entry needs access settings: add `access: full`, `access: read-only`, `access: subscribe-only`, " +
			"`presets`, or patterns under `publish` or `subscribe`")
	}
	if g.Presets != nil && len(g.Presets) == 0 {
		return "", errors.New("`presets` is an empty list, which wouldn't restrict anything: list a preset or remove the field")
	}

	switch g.Access {
	case "":
		return bus.AccountPatterns, nil
	case ownerAccess:
		if hasPatterns {
			return "", errors.New("an owner has full access, so `access: owner` can't be combined with other permissions")
		}
		return bus.AccountFull, nil
	case bus.AccountFull, readOnlyAccess, bus.AccountSubscribeOnly, bus.AccountPatterns:
		return g.Access, nil
	case bus.AccountExtended:
		// This is invalid too, but Validate has a better message for it: an outdated unibusctl exports that word in
		// place of permissions that it can't read.
		return g.Access, nil
	}
	return "", bus.E(bus.Invalid, "invalid permission mode %.40q: it must be owner, full, read-only, subscribe-only or patterns", g.Access)
}

// sharedPermissions returns the permissions of an entry that many users share, which can have neither an expiry nor a
// connection limit. subject names the entry in errors, such as "an invite's grant".
func (g Grant) sharedPermissions(subject string) (bus.AccountRights, error) {
	permissions, err := g.Permissions()
	switch {
	case err != nil:
		return permissions, err
	case g.Expires != "" || g.Then != nil: // Then is the lesser grant that would follow an expiry
		return permissions, errors.New(subject + " cannot have an expiry")
	case g.MaxConnections != nil:
		return permissions, errors.New(subject + " cannot have max_connections")
	}
	return permissions, nil
}

// permissionsFor validates g, a grant entry from an access file, and returns the permissions that it gives to a user. A
// missing or empty field never means full access.
func (g Grant) permissionsFor(username bus.Handle) (permissions bus.AccountRights, err error) {
	if permissions.Mode, err = g.mode(); err != nil {
		return permissions, err
	}

	permissions.Owner = g.Access == ownerAccess

	// Copy the individual permissions.
	if permissions.Publish, err = g.Publish.patterns(); err != nil {
		return permissions, err
	}
	if permissions.Subscribe, err = g.Subscribe.patterns(); err != nil {
		return permissions, err
	}
	permissions.Presets = g.Presets
	if g.PrivateInbox {
		permissions.Inbox = bus.PrivateInbox
	}
	if g.Responses != "" {
		if permissions.Responses, err = bus.ParseResponses(g.Responses); err != nil {
			return permissions, err
		}
	}

	// The cluster has no read-only mode, so expand it into the permissions that it stands for.
	if g.Access == readOnlyAccess {
		if permissions, err = bus.ReadOnlyRightsWith(permissions); err != nil {
			return permissions, err
		}
	}
	if g.Access == bus.AccountSubscribeOnly {
		if permissions, err = bus.SubscribeOnlyRightsWith(permissions); err != nil {
			return permissions, err
		}
	}
	permissions = permissions.For(username) // fill in the {handle} placeholder
	return permissions, permissions.Validate()
}

// connectionLimit returns the entry's max_connections. It returns 0 (no limit) if the field is missing, but rejects an
// explicit 0: a reader could take that for "no connections", while the cluster takes it for "any number".
func (g Grant) connectionLimit() (bus.ConnectionLimit, error) {
	if g.MaxConnections == nil {
		return 0, nil
	}
	if *g.MaxConnections == 0 {
		return 0, errors.New("max_connections must be at least 1: for no limit, omit the field")
	}
	limit := bus.ConnectionLimit(*g.MaxConnections)
	return limit, limit.Validate()
}

// patterns converts p, which may be nil, to the cluster's type. It rejects an empty allow list or an empty entry,
// because NATS would treat those as allowing everything.
func (p *Patterns) patterns() (bus.SubjectPatterns, error) {
	if p == nil {
		return bus.SubjectPatterns{}, nil
	}
	out := bus.SubjectPatterns(*p)
	if isEmptyAllow := p.Allow != nil && len(p.Allow) == 0; isEmptyAllow || out.IsZero() {
		return out, errors.New(`an empty list would allow everything: to allow nothing, write deny: [">"]`)
	}
	return out, nil
}

// GrantOf returns the access file entry for the permissions r, with the given expiry ("" for none).
func GrantOf(r bus.AccountRights, expires string) Grant {
	switch {
	case r.Owner:
		return Grant{Access: ownerAccess, Expires: expires}
	case r.IsSubscribeOnlyWithQueueGroups():
		return Grant{Access: bus.AccountSubscribeOnly, Subscribe: &Patterns{Allow: []string{bus.AnyQueueGroup}}, Expires: expires}
	case r.IsSubscribeOnly():
		return Grant{Access: bus.AccountSubscribeOnly, Expires: expires}
	}

	r = r.WithExplicitAllowAll().WithSharedAccessNamed() // an entry for a new grant must name an open direction and the shared inbox

	// If r includes everything that makes up read-only access, write "read-only" and list only the extra permissions.
	if extra, isReadOnly := r.CutReadOnly(); isReadOnly {
		r = extra
		r.Mode = readOnlyAccess
	}

	g := Grant{
		Access: OmitDefault(r.Mode, bus.AccountPatterns), Presets: r.Presets, Responses: r.Responses.Text(), PrivateInbox: r.Inbox != "",
		Expires: expires,
	}
	if !r.Publish.IsZero() {
		g.Publish = new(Patterns(r.Publish))
	}
	if !r.Subscribe.IsZero() {
		g.Subscribe = new(Patterns(r.Subscribe))
	}
	return g
}

// EnsureAccount returns an account's entry in an export, and adds it if it is missing.
func (f *File) EnsureAccount(name bus.AppAccount) Account {
	if f.Accounts == nil {
		f.Accounts = map[bus.AppAccount]Account{}
	}
	if _, exists := f.Accounts[name]; !exists {
		f.Accounts[name] = Account{Users: map[bus.Handle]Grant{}, Groups: map[string]Grant{}}
	}
	return f.Accounts[name]
}

// MentionsAccounts reports whether f has anything that needs Version3.
func (f File) MentionsAccounts() bool {
	hasDefault := func(u User) bool { return u.DefaultAccount != "" }
	return f.Accounts != nil || hasValue(f.Users, hasDefault)
}

// groupAccounts returns the account grants that a single sign-on group has after f is applied, given its current ones.
func (f File) groupAccounts(group string, current []bus.AccountAccess) ([]bus.AccountAccess, error) {
	// The group keeps its grants for the accounts that the file doesn't mention.
	var result []bus.AccountAccess
	for _, granted := range current {
		if _, isInFile := f.Accounts[granted.Account]; !isInFile {
			result = append(result, granted)
		}
	}

	for name, account := range f.Accounts {
		entry, isInFile := account.Groups[group]
		if !isInFile {
			continue
		}

		permissions, err := entry.sharedPermissions("a grant for a single sign-on group")
		if err != nil {
			return nil, bus.E(bus.Invalid, "account %s, group %s: %w", name, group, err)
		}

		permissions = permissions.WithImplicitAllowAll() // as the cluster stores them
		if i := slices.IndexFunc(current, func(old bus.AccountAccess) bool { return old.Account == name && old.Equal(permissions) }); i >= 0 {
			permissions = current[i].AccountRights // patterns in a different order are not a change
		}
		result = append(result, bus.AccountAccess{Account: name, AccountRights: permissions})
	}
	return SortedAccounts(result), nil
}

// OmitDefault returns "" if value is the default, so that the file omits it.
func OmitDefault[T ~string](value, defaultValue T) T {
	if value == defaultValue {
		return ""
	}
	return value
}

// SortedAccounts returns a copy of list, sorted by account.
func SortedAccounts(list []bus.AccountAccess) []bus.AccountAccess {
	return slices.SortedFunc(slices.Values(list), func(a, b bus.AccountAccess) int { return cmp.Compare(a.Account, b.Account) })
}

// At returns the grant that this file entry gives a user at the time now, without the account and user filled in.
// If the entry has expired, its "then" grant takes over. hasExpired is true if nothing is left.
func (g Grant) At(username bus.Handle, now time.Time) (want bus.GrantInfo, hasExpired bool, err error) {
	var permissionsErr, expiryErr, limitErr error
	want.AccountRights, permissionsErr = g.permissionsFor(username)
	want.ExpiresAt, expiryErr = ParseExpiry(g.Expires)
	want.MaxConnections, limitErr = g.connectionLimit()
	hasExpired = IsExpiredAt(want.ExpiresAt, now)
	if err := cmp.Or(permissionsErr, expiryErr, limitErr); err != nil || g.Then == nil {
		return want, hasExpired, err
	}

	next, nextHasExpired, err := g.Then.Grant().At(username, now)
	switch {
	case err != nil:
		return want, false, fmt.Errorf("then: %w", err)
	case !ExpiresBefore(want.ExpiresAt, next.ExpiresAt):
		return want, false, errors.New("`then` requires `expires`, which sets when the user switches to the second grant. The second " +
			"grant must expire later than the first")
	case hasExpired:
		return next, nextHasExpired, nil
	}

	want.Afterwards = &bus.NextGrant{AccountRights: next.AccountRights, MaxConnections: next.MaxConnections, ExpiresAt: next.ExpiresAt}
	return want, false, nil
}
