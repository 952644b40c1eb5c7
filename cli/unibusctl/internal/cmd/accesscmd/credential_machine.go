package accesscmd

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

// machineAccess is what credential create gives a machine.
type machineAccess struct {
	handle   bus.Handle
	role     bus.Role // empty: a new machine is a member, and an existing one keeps its role
	expires  *cmdutil.Deadline
	rooms    []bus.InvitedRoom
	accounts []bus.AppAccount
	change   bus.GrantChange // for each of the accounts

	permissionFlags string // the flags of token create that change comes from, for hints

	hasNoRole  map[bus.RoomID]bool       // the rooms whose flag names no role
	roomExpiry map[bus.RoomID]*time.Time // of the memberships that stay temporary
	grants     []bus.GrantInfo           // of the existing machine

	isCopy       bool            // the access is that of the machine that --like names
	copiedGrants []bus.GrantInfo // of that machine
	copiedQuota  *int            // of that machine; nil if it has the default
}

// parseRoom parses a value of --room.
func (m *machineAccess) parseRoom(s string) (bus.InvitedRoom, error) {
	r, err := parseInvitedRoom(s)
	if m.hasNoRole == nil {
		m.hasNoRole = map[bus.RoomID]bool{}
	}
	m.hasNoRole[r.Room] = !strings.Contains(s, ":")
	return r, err
}

// limit applies topics to the rooms, and rights to the accounts.
func (m *machineAccess) limit(topics *bus.TopicPermissions, rights *rightsFlags) (err error) {
	m.change, err = rights.change()
	switch {
	case err != nil:
		return err
	case m.change.Rights != nil && len(m.accounts) == 0:
		return term.Usagef("the permission flags only apply to application accounts: add --account ACCOUNT")
	case topics != nil && len(m.rooms) == 0:
		return term.Usagef("--subscribe and --publish only apply to rooms: add --room ROOM")
	}
	if err := limitInvitedRooms(m.rooms, topics); err != nil {
		return err
	}
	for _, r := range m.rooms {
		if err := r.Topics.Validate(r.Role); err != nil {
			return err
		}
	}
	return nil
}

// check finds the mistakes that would stop the command halfway, after the handle is taken or the old key is revoked. With
// replace it returns the machine as it is now.
func (m *machineAccess) check(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, replace bool) (*bus.UserDetail, error) {
	var me bus.UserDetail
	var err error
	if !a.Settings.Direct {
		if me, err = b.Me(ctx); err != nil {
			return nil, err
		}
		if me.Role != bus.Admin {
			return nil, bus.E(bus.Forbidden, "only an admin may create or replace a credential").WithHint("unibusctl whoami")
		}
	}
	if err := m.checkExpiry(ctx, a, b); err != nil {
		return nil, err
	}
	if err := m.checkRooms(ctx, b); err != nil {
		return nil, err
	}
	if err := m.checkAccounts(ctx, b); err != nil {
		return nil, err
	}
	former, err := b.User(ctx, string(m.handle))
	switch {
	case bus.CodeOf(err) == bus.NotFound && !replace:
		return nil, m.checkDelegation(ctx, a, b, me.UserInfo, bus.UserInfo{ExpiresAt: me.FixedExpiry()})
	case err != nil:
		return nil, err
	case former.Kind().IsHook() || !former.Kind().IsMachine():
		return nil, bus.E(bus.Conflict, "user %s already exists, and is not a machine user (an application or host), so it can't be given a "+
			"credential", m.handle).
			WithHint("unibusctl user show %s; if this is a machine user whose creation was interrupted, mark it with user set --machine", m.handle)
	case !replace:
		return nil, bus.E(bus.Conflict, "machine user %s already exists, and its credential cannot be shown again. Credentials are "+
			"only printed when they are created", m.handle).
			WithHint("the same command with --replace, which revokes the old credential")
	case former.SignPub == me.SignPub:
		return nil, bus.E(bus.Forbidden, "user %s cannot replace its own credential: you are logged in as that user, and a failure "+
			"would lock you out", m.handle).
			WithHint("ask another admin to run the command")
	case former.ExpiresAt != nil && !cmdutil.ClusterNow(a).Before(*former.ExpiresAt) && m.expires == nil:
		return nil, bus.E(bus.Conflict, "machine user %s has expired, so a new credential would not work", m.handle).
			WithHint("the same command with --expires 90d")
	case former.DefaultAccount != "" && len(m.rooms) > 0:
		return nil, bus.E(bus.Conflict, "user %s logs in to application account %s by default. A user with a default account cannot be in a room",
			m.handle, former.DefaultAccount).
			WithHint("omit --room, or first run: unibusctl user set %s --no-default-account", m.handle)
	}
	if err := m.checkDelegation(ctx, a, b, me.UserInfo, former.UserInfo); err != nil {
		return nil, err
	}
	m.grants = former.Grants
	return &former, m.keepRoles(ctx, b, former.NKey)
}

// checkSteps has the cluster decide each step without making it, because only the cluster knows all that the machine has and had.
func (m *machineAccess) checkSteps(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, replace bool) error {
	patch, err := m.patch(ctx, a, b)
	if err != nil {
		return err
	}
	err = b.CheckMachineSetup(ctx, bus.MachineSetup{
		Handle: m.handle, Replace: replace, Role: m.role, Expires: patch.Expires, ExpiresAt: patch.ExpiresAt,
		Rooms: m.memberships(), Accounts: m.accounts, Rights: m.change.Rights, Amend: m.change.Amend,
	})
	if isOlderNode := bus.CodeOf(err) == bus.NotFound; !isOlderNode { // check has found the machine and its rooms
		return err
	}
	if replace && len(m.rooms)+len(m.accounts) > 0 {
		a.WarnAlways("the new credential's access to rooms and accounts can't be checked in advance, because this node's release is too " +
			"old. The old credential will be revoked even if granting that access fails")
	}
	return nil
}

func (m *machineAccess) memberships() (rooms []bus.MachineRoom) {
	for _, r := range m.rooms {
		rooms = append(rooms, bus.MachineRoom{InvitedRoom: r, ExpiresAt: m.roomExpiry[r.Room]})
	}
	return rooms
}

// checkDelegation refuses a machine whose access would outlast that of the calling admin, me, who is zero with --direct. was is
// the machine before the flags are applied.
func (m *machineAccess) checkDelegation(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, me, was bus.UserInfo) (err error) {
	end := was.ExpiresAt
	if m.expires != nil {
		if end, err = m.expires.ResolveTime(ctx, a, b); err != nil {
			return err
		}
	}
	latest := me.FixedExpiry()
	if cmp.Or(m.role, was.Role) == bus.Admin { // an admin machine would give a user of single sign-on access without signing in
		latest = me.ExpiresAt
	}
	if latest == nil || (end != nil && !end.After(*latest)) {
		return nil
	}
	until := latest.UTC().Format(time.RFC3339)
	return bus.E(bus.Forbidden, "your own access ends at %s, so a credential that you create for user %s cannot last longer than that", until, m.handle).
		WithHint("ask an admin whose access doesn't expire, or create a new machine user with --expires %s", until)
}

// keepRoles gives each room whose flag names no role the role and the expiry that the existing machine has there.
func (m *machineAccess) keepRoles(ctx context.Context, b cmdutil.Backend, user string) error {
	m.roomExpiry = map[bus.RoomID]*time.Time{}
	for i, r := range m.rooms {
		if !m.hasNoRole[r.Room] {
			continue
		}
		members, err := cmdutil.OwnersAndUser(ctx, b, r.Room, user, false)
		if err != nil {
			return err
		}
		if has := cmdutil.FindMember(members, user); has.Status == bus.Present {
			m.rooms[i].Role = has.Role
			m.roomExpiry[r.Room] = has.ExpiresAt
			if err := r.Topics.Validate(has.Role); err != nil {
				return err
			}
		}
	}
	return nil
}

func (m *machineAccess) checkExpiry(ctx context.Context, a *cmdutil.App, b cmdutil.Backend) error {
	patch, err := m.patch(ctx, a, b)
	if err != nil {
		return err
	}
	return patch.Validate(cmdutil.ClusterNow(a))
}

func (m *machineAccess) checkRooms(ctx context.Context, b cmdutil.Backend) error {
	for _, wanted := range m.rooms {
		switch r, err := b.Room(ctx, wanted.Room); {
		case err != nil:
			return err
		case r.Status != bus.RoomActive:
			return bus.E(bus.Conflict, "room %s is archived", r.Room).WithHint("unibusctl room list")
		case r.Encrypted:
			return bus.E(bus.Invalid, "room %s is encrypted, so only its owners can add members and share its key", r.Room).
				WithHint("omit this room for now, then ask one of its owners to run: unibusctl room add %s %s", r.Room, m.handle)
		}
	}
	return nil
}

func (m *machineAccess) checkAccounts(ctx context.Context, b cmdutil.Backend) error {
	if len(m.accounts) == 0 {
		return nil
	}
	list, err := b.AppAccounts(ctx, bus.AppAccountQuery{})
	if err != nil {
		return err
	}
	for _, name := range m.accounts {
		switch i := slices.IndexFunc(list.Accounts, func(x bus.AppAccountInfo) bool { return x.Name == name && x.Declared }); {
		case i < 0:
			return bus.E(bus.NotFound, "cannot grant access, because no server has the account %s", name).WithHint("unibusctl account list")
		case len(list.Accounts[i].MissingOn) > 0 && !m.hasGrant(ctx, b, name):
			return bus.E(bus.Conflict, "an account must be configured on every node before you can grant access, and "+
				"account %s has not reached %s yet", name, strings.Join(list.Accounts[i].MissingOn, " and ")).
				WithHint("unibusctl cluster apply")
		}
	}
	return nil
}

// hasGrant reports whether the machine is known to have an account. An existing grant may be changed even if
// a server lacks the account.
func (m *machineAccess) hasGrant(ctx context.Context, b cmdutil.Backend, account bus.AppAccount) bool {
	grants, _ := b.Grants(ctx, bus.GrantQuery{Account: account, User: string(m.handle)})
	return len(grants) > 0
}

// patch returns the change that marks the user as a machine, and sets its expiry and quota.
func (m *machineAccess) patch(ctx context.Context, a *cmdutil.App, b cmdutil.Backend) (_ bus.UserPatch, err error) {
	isMachine := true
	var end *time.Time
	if m.expires != nil {
		end, err = m.expires.ResolveTime(ctx, a, b)
	}
	return bus.UserPatch{Machine: &isMachine, Expires: m.expires != nil, ExpiresAt: end, Budget: m.copiedQuota}, err
}

// machineSetup makes the changes of credential create. They are not atomic, and need not be: until the credential is printed,
// nobody has the key that they give access to.
type machineSetup struct {
	machineAccess
	backend cmdutil.Backend
	key     bus.UserKey

	disablesKey bool // nobody keeps the key, so record that it can't be used

	rotation   bus.Change         // the result of replacing the key
	stillEnded []bus.WorkloadInfo // see bus.Consequences

	isMarked    bool  // the user is a machine, so that --replace accepts it
	unconfirmed error // the first change that not all nodes have confirmed
}

// run creates the machine, or replaces the key of former, and gives it its access.
func (s *machineSetup) run(ctx context.Context, a *cmdutil.App, former *bus.UserDetail) error {
	if err := s.register(ctx, a, former); err != nil {
		return err
	}
	if err := s.grant(ctx, a); err != nil {
		return s.unfinishedError(err)
	}
	return nil
}

// register adds the user with the new key, or gives that key to former. This step comes first, so that the
// old key never gets the new access.
func (s *machineSetup) register(ctx context.Context, a *cmdutil.App, former *bus.UserDetail) error {
	if former != nil {
		s.isMarked = true
		done, err := cmdutil.RotateKey(ctx, a, s.backend, former.NKey, s.key)
		if err == nil {
			s.rotation = done
			s.unconfirmed = cmdutil.CheckConfirmed(done,
				bus.Command("keep the credential, and confirm that the old key is revoked: unibusctl user revoke %s --only-this-key",
					former.NKey))
		}
		return err
	}
	role := cmp.Or(s.role, bus.Member)
	if role == bus.Admin { // the role comes later: until its key is delivered, it must not count as the last admin
		role = bus.Member
	}
	err := s.record(s.backend.AddUser(ctx, s.key, s.handle, role))
	if bus.CodeOf(err) == bus.Unavailable {
		return bus.E(bus.Unavailable, "%w", err).
			WithHint("run the command again. If it reports that user %s already exists, first run: unibusctl user set %s --machine", s.handle, s.handle)
	}
	return err
}

func (s *machineSetup) grant(ctx context.Context, a *cmdutil.App) error {
	b := s.backend
	user := s.key.NKey()
	patch, err := s.patch(ctx, a, b)
	if err != nil {
		return err
	}
	isLowered := s.role != "" && s.role != bus.Admin
	if isLowered {
		patch.Role = &s.role
	}
	patch.DisableKey = s.disablesKey
	marked, err := b.PatchUser(ctx, user, patch)
	if s.disablesKey { // the key has never been used, so a server that is down has no connection to close
		marked.Unproven = nil
		marked.Congestion = ""
	}
	if err := s.record(marked, err); err != nil {
		return err
	}
	s.isMarked = true
	for _, r := range s.memberships() {
		if err := s.record(b.AdmitMember(ctx, r.Room, user, r.Grant())); err != nil {
			return err
		}
	}
	for _, account := range s.accounts {
		if _, hasGrant := cmdutil.FindGrant(s.grants, account); hasGrant && s.change.Rights == nil {
			continue // if it has ended since the check, a request would bring it back
		}
		if err := s.record(b.GrantAccount(ctx, account, user, s.change)); err != nil {
			return err
		}
	}
	for _, g := range s.copiedGrants {
		if err := s.record(b.GrantAccount(ctx, g.Account, user, copyOfGrant(g))); err != nil {
			return err
		}
	}
	if s.role == bus.Admin {
		return s.record(b.PatchUser(ctx, user, bus.UserPatch{Role: &s.role}))
	}
	return nil
}

// record remembers a change that is committed but not confirmed. The command goes on, because otherwise no credential could be
// replaced while a node is down.
func (s *machineSetup) record(done bus.Change, err error) error {
	if done.Consequences != nil {
		s.stillEnded = append(s.stillEnded, done.Consequences.StillEnded...)
	}
	if err == nil && s.unconfirmed == nil {
		s.unconfirmed = cmdutil.CheckConfirmed(done, bus.Command("keep the credential, and check its access: unibusctl user show %s", s.handle))
	}
	return err
}

// unfinishedError says how to go on after a failure that has left the machine with a key that nobody has.
func (s *machineSetup) unfinishedError(cause error) error {
	next := "repeat the command with --replace"
	if code := bus.CodeOf(cause); code == bus.Conflict || code == bus.Forbidden {
		next += ", and omit the room, account or setting that was rejected"
	}
	if !s.isMarked {
		next = bus.Command("unibusctl user set %s --machine; then %s", s.handle, bus.ShellLiteral(next))
	}
	if s.isCopy { // --replace would not copy the missing access
		next = bus.Command("unibusctl user revoke %s; then repeat the command with another username", s.handle)
	}
	code := bus.CodeOf(cause)
	if term.ExitCode(cause) == term.ExitUnavailable {
		code = bus.Unavailable
	}
	return bus.E(code, "setup failed partway: machine user %s exists, but has no credential that works: %w",
		s.handle, cause).WithHint("%s", bus.ShellLiteral(next))
}
