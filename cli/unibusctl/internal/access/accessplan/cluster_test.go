package accessplan

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	rules "unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/ssorule"
	"unibus.internal/internal/natsd/stream"
)

// makeTestPlan is MakePlan, with the cluster's real preview on the records that s describes.
func makeTestPlan(f accessfile.File, s State, o Options) (Plan, error) {
	s.Rooms = withMemberKeys(s, s.Rooms)
	if o.Preview == nil {
		o.Preview = testCluster{State: s}.preview
	}
	return MakePlan(f, s, o)
}

// withMemberKeys returns rooms with the key of each member, which tests may omit.
func withMemberKeys(s State, rooms []bus.RoomDetail) []bus.RoomDetail {
	keys := testCluster{State: s}.keysByName()
	rooms = slices.Clone(rooms)
	for i := range rooms {
		rooms[i].Members = slices.Clone(rooms[i].Members)
		for j, m := range rooms[i].Members {
			rooms[i].Members[j].SignPub = cmp.Or(m.SignPub, keys[m.Handle])
		}
	}
	return rooms
}

// testCluster is a cluster that has the records which a State describes, and some that apply doesn't read.
type testCluster struct {
	State
	unreadRooms []bus.RoomDetail
	addedBy     map[bus.Handle]bus.Handle
}

func (c testCluster) keysByName() map[bus.Handle]bus.UserKey {
	keys := map[bus.Handle]bus.UserKey{}
	for _, u := range c.Users {
		if _, isKnown := keys[u.Handle]; !isKnown || u.Status != bus.Revoked {
			keys[u.Handle] = u.SignPub
		}
	}
	return keys
}

// preview answers as a node does. The request and the response are encoded on the way.
func (c testCluster) preview(request bus.PlanRequest) (bus.PlanPreview, error) {
	state := c.records()
	if unreadable := state.UnreadableRecords(); len(unreadable) > 0 {
		return bus.PlanPreview{}, fmt.Errorf("the test's state is invalid: %+v", unreadable)
	}
	listInvites := func() ([]bus.InviteInfo, error) { return c.Invites, nil }
	preview, err := change.PreviewPlanOn(context.Background(), state, c.keysByName()[c.Caller], listInvites, reencoded(request))
	return reencoded(preview), err
}

func reencoded[T any](value T) (out T) {
	if err := json.Unmarshal(encoded(value), &out); err != nil {
		panic(err)
	}
	return out
}

func encoded(value any) []byte {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	return text
}

func (c testCluster) records() rules.State {
	table := rules.NewTable(rules.Keep{})
	put := func(key string, record any) {
		table.Put(stream.Record{Key: key, Revision: uint64(table.Len() + 1), Value: encoded(record)})
	}

	keys := c.keysByName()
	for _, u := range c.userRecords() {
		put(u.Key.Hex(), u)
	}
	for _, h := range c.Hooks {
		u := c.hookRecord(h)
		put(u.Key.Hex(), u)
	}
	for _, r := range slices.Concat(c.Rooms, c.unreadRooms) {
		put(rules.RoomKey(r.Room), bus.Room{V: bus.RoomVersion, ID: r.Room, Status: r.Status, Encrypted: r.Encrypted, Creator: c.Users[0].SignPub})
		for _, m := range slices.Concat(c.FormerMembers[r.Room], r.Members) {
			m.SignPub = cmp.Or(m.SignPub, keys[m.Handle])
			put(rules.MemberKey(r.Room, m.SignPub), c.membershipRecord(r.Room, m))
		}
	}
	if c.SSO.Issuer != "" {
		settings := c.SSO
		settings.Lasts, settings.SignIn = cmp.Or(settings.Lasts, 3600), cmp.Or(settings.SignIn, 3600) // tests may omit them
		put(rules.SSOKey, bus.SSO{V: bus.SSOVersion, SSOSettings: settings})
	}
	return table.At(c.Now, stream.NewestLevel)
}

func (c testCluster) userRecords() (records []record.User) {
	keys := c.keysByName()
	grants := map[bus.Handle][]bus.GrantInfo{}
	for _, g := range slices.Concat(c.Grants, c.EndedGrants) {
		grants[g.Handle] = append(grants[g.Handle], g)
	}

	for _, info := range c.Users {
		u := record.User{
			V: record.UserVersion, Key: info.SignPub, Handle: info.Handle, Role: ownRole(info), Status: info.Status, ExpiresAt: info.ExpiresAt,
			Budget: info.Budget, Machine: info.Machine, KeyDisabled: info.KeyDisabled, Account: info.Account, DefaultAccount: info.DefaultAccount,
			Home: info.Home,
		}
		if info.Account != nil { // tests omit what a valid identity needs, but a plan doesn't
			identity := *info.Account
			identity.Issuer, identity.Client = cmp.Or(identity.Issuer, shopIssuer), cmp.Or(identity.Client, "c")
			identity.Subject = cmp.Or(identity.Subject, string(u.Handle))
			identity.SignedInAt, identity.SeenAt = cmp.Or(identity.SignedInAt, c.Now), cmp.Or(identity.SeenAt, c.Now)
			u.Account = &identity
		}
		if creator, isSet := c.addedBy[u.Handle]; isSet {
			u.CreatedBy = keys[creator].NKey()
		}
		if keys[u.Handle] == u.Key {
			u = c.withLogins(u, grants[u.Handle])
		}
		records = append(records, u)
	}
	return records
}

// withLogins returns u with the given grants, those of their groups, and their tokens and workload logins.
func (c testCluster) withLogins(u record.User, infos []bus.GrantInfo) record.User {
	var grants []record.AccountGrant
	for _, g := range infos {
		if g.GrantedBy != bus.SSOActor || g.Limited {
			grants = append(grants, c.grantRecord(g))
		}
	}
	if u.Account != nil {
		for _, given := range ssorule.AccountsOf(c.SSO, u.Account.Groups) {
			given.AccountRights = given.For(u.Handle)
			grants = append(grants, record.AccountGrant{AccountAccess: given, GrantedBy: bus.SSOActor})
		}
	}
	slices.SortStableFunc(grants, func(a, b record.AccountGrant) int { return cmp.Compare(a.Account, b.Account) })

	var tokens []record.LoginToken
	for _, t := range c.Tokens {
		if t.Handle == u.Handle {
			tokens = append(tokens, record.LoginToken{ID: t.ID, Name: t.Name, Account: t.Account, CreatedBy: t.CreatedBy, ExpiresAt: t.ExpiresAt, Ended: t.Ended})
		}
	}
	var logins []bus.WorkloadLogin
	for _, w := range c.Workloads {
		if w.Handle == u.Handle {
			logins = append(logins, w.WorkloadLogin)
		}
	}
	return u.WithAccountGrants(grants).WithLoginTokens(tokens).WithWorkloadLogins(logins)
}

func (c testCluster) grantRecord(g bus.GrantInfo) record.AccountGrant {
	record := record.AccountGrant{
		AccountAccess: g.AccountAccess, ExpiresAt: g.ExpiresAt, GrantedBy: "direct", MaxConnections: g.MaxConnections, LimitsGroup: g.Limited,
		Delegated: g.Delegated,
	}
	if g.Ended {
		record.EndedAt = new(c.Now.Add(-time.Hour))
	}
	if next := ownNextGrant(g); next != nil {
		record.Afterwards = new(c.grantRecord(bus.GrantInfo{
			Account: g.Account, AccountRights: next.AccountRights, ExpiresAt: next.ExpiresAt, MaxConnections: next.MaxConnections,
			Limited: next.Limited, Afterwards: next.Afterwards,
		}))
	}
	return record
}

func (c testCluster) membershipRecord(id bus.RoomID, m bus.MemberInfo) record.Membership {
	record := record.Membership{
		V: record.MembershipVersion, Room: id, User: m.SignPub, Role: m.Role, Status: m.Status, AddedAt: c.Now.Add(-2 * time.Hour), AddedBy: "direct",
		ExpiresAt: m.ExpiresAt, Afterwards: m.Afterwards, Through: m.Through, Topics: m.Topics,
	}
	if m.ByGroup {
		record.AddedBy = bus.SSOActor
	}
	if m.Through != "" || m.ByRequest {
		record.Answers = new(c.Now.Add(-time.Hour))
	}
	if m.Status == bus.Removed {
		record.RemovedBy = "direct"
	}
	return record
}

func (c testCluster) hookRecord(h bus.HookInfo) record.User {
	key := record.RandomPublicKey()
	hook := &record.Hook{Room: h.Room, Name: h.Name, Topic: h.Topic, Reads: h.Reads}
	if !h.Reads {
		hook.Topic = cmp.Or(h.Topic, string(h.Name))
	}
	for _, secret := range h.Secrets {
		hash := fmt.Sprintf("%x", sha256.Sum256([]byte(key.Hex()+secret.SeenBy)))
		hook.Secrets = append(hook.Secrets, record.HookSecret{SHA256: hash, SeenBy: secret.SeenBy, MadeAt: c.Now.Add(-time.Hour)})
	}
	return record.User{
		V: record.UserVersion, Key: key, Handle: record.HookHandle(key), Role: bus.Member, Status: bus.Active, ExpiresAt: h.ExpiresAt, Hook: hook,
	}
}
