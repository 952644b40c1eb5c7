package accesscmd

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// machineAccess is the access that "credential create" or "token create" gives a machine user.
type machineAccess struct {
	username bus.Handle
	role     bus.Role // empty: a new machine is a member, and an existing one keeps its role
	expires  *cmdutil.Deadline
	rooms    []bus.InvitedRoom
	accounts []bus.AppAccount
	change   bus.GrantChange // for each of the accounts

	permissionFlags string // the flags of token create that change comes from, for hints

	isRoleOmitted  map[bus.RoomID]bool       // the rooms whose --room flag has no role
	roomExpiry     map[bus.RoomID]*time.Time // of the memberships that stay temporary
	existingGrants []bus.GrantInfo           // of the machine user whose key is being replaced

	isCopy       bool            // the access is that of the machine that --like names
	copiedGrants []bus.GrantInfo // of that machine
	copiedQuota  *int            // of that machine; nil if it has the default
}

// parseRoom parses a value of --room.
func (m *machineAccess) parseRoom(s string) (bus.InvitedRoom, error) {
	r, err := parseInvitedRoom(s)
	if m.isRoleOmitted == nil {
		m.isRoleOmitted = map[bus.RoomID]bool{}
	}
	m.isRoleOmitted[r.Room] = !strings.Contains(s, ":")
	return r, err
}

// applyPermissionFlags applies the topic limits (which may be nil) to m's rooms, and the permission flags to its
// accounts. It rejects flags that have nothing to apply to.
func (m *machineAccess) applyPermissionFlags(topics *bus.TopicPermissions, permissions *permissionFlagSet) (err error) {
	m.change, err = permissions.grantChange()
	switch {
	case err != nil:
		return err
	case m.change.Rights != nil && len(m.accounts) == 0:
		return clierr.Usagef("the permission flags only apply to application accounts: add --account ACCOUNT")
	case topics != nil && len(m.rooms) == 0:
		return clierr.Usagef("--subscribe and --publish only apply to rooms: add --room ROOM")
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

// check looks for the mistakes that would stop the setup of a machine user halfway, after the username is taken or the
// old key is revoked. It returns nil for a new user. With replace, it returns the existing user, and records that
// user's grants and room roles in m.
func (m *machineAccess) check(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, replace bool) (*bus.UserDetail, error) {
	var me bus.UserDetail
	var err error
	if !a.Settings.Direct { // with --direct, the caller is an operator and has no user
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

	existing, err := b.User(ctx, string(m.username))
	switch {
	case bus.CodeOf(err) == bus.NotFound && !replace:
		// The user is new. Without --expires, it inherits the caller's expiry.
		return nil, m.checkDelegation(ctx, a, b, me.UserInfo, bus.UserInfo{ExpiresAt: me.FixedExpiry()})
	case err != nil:
		return nil, err
	}

	if err := m.checkExistingUser(a, existing, me, replace); err != nil {
		return nil, err
	}
	if err := m.checkDelegation(ctx, a, b, me.UserInfo, existing.UserInfo); err != nil {
		return nil, err
	}
	m.existingGrants = existing.Grants
	return &existing, m.keepExistingRoles(ctx, b, existing.NKey)
}

// checkExistingUser returns an error unless the caller, me, may give an existing user a new credential.
func (m *machineAccess) checkExistingUser(a *cmdutil.App, existing, me bus.UserDetail, replace bool) error {
	hasExpired := existing.ExpiresAt != nil && !cmdutil.ClusterNow(a).Before(*existing.ExpiresAt)
	switch {
	case existing.Kind().IsHook() || !existing.Kind().IsMachine():
		return bus.E(bus.Conflict, "user %s already exists, and is not a machine user (an application or host), so it can't be given a "+
			"credential", m.username).
			WithHint("unibusctl user show %s; if this is a machine user whose creation was interrupted, mark it with user set --machine", m.username)
	case !replace:
		return bus.E(bus.Conflict, "machine user %s already exists, and its credential cannot be shown again. Credentials are "+
			"only printed when they are created", m.username).
			WithHint("for a different application, choose another name. Otherwise, repeat the command with --replace, which revokes the old credential")
	case existing.SignPub == me.SignPub:
		return bus.E(bus.Forbidden, "user %s cannot replace its own credential: you are logged in as that user, and a failure "+
			"would lock you out", m.username).
			WithHint("ask another admin to run the command")
	case hasExpired && m.expires == nil:
		return bus.E(bus.Conflict, "machine user %s has expired, so a new credential would not work", m.username).
			WithHint("the same command with --expires 90d")
	case existing.DefaultAccount != "" && len(m.rooms) > 0:
		return bus.E(bus.Conflict, "user %s logs in to application account %s by default. A user with a default account cannot be in a room",
			m.username, existing.DefaultAccount).
			WithHint("omit --room, or first run: unibusctl user set %s --no-default-account", m.username)
	}
	return nil
}

// dryRunOnCluster asks the cluster whether it would accept each step of the machine user's setup, without making any.
// Only the cluster can decide that, because it alone knows all of the user's current and former access.
func (m *machineAccess) dryRunOnCluster(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, replace bool) error {
	patch, err := m.userPatch(ctx, a, b)
	if err != nil {
		return err
	}
	return b.CheckMachineSetup(ctx, bus.MachineSetup{
		Handle: m.username, Replace: replace, Role: m.role, Expires: patch.Expires, ExpiresAt: patch.ExpiresAt,
		Rooms: m.memberships(), Accounts: m.accounts, Rights: m.change.Rights, Amend: m.change.Amend,
	})
}

func (m *machineAccess) memberships() (rooms []bus.MachineRoom) {
	for _, r := range m.rooms {
		rooms = append(rooms, bus.MachineRoom{InvitedRoom: r, ExpiresAt: m.roomExpiry[r.Room]})
	}
	return rooms
}

// checkDelegation returns an error if the machine user's access would outlast that of the calling admin. machine is the
// user's record before the command's flags (m) are applied. caller is zero for an operator who uses --direct, and who
// has no limit.
func (m *machineAccess) checkDelegation(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, caller, machine bus.UserInfo) (err error) {
	machineExpiry := machine.ExpiresAt
	if m.expires != nil {
		if machineExpiry, err = m.expires.ResolveTime(ctx, a, b); err != nil {
			return err
		}
	}

	// A single sign-on user's access also has a deadline that each sign-in extends. FixedExpiry ignores that one.
	latestAllowed := caller.FixedExpiry()

	// If the machine user is to be an admin, the sign-in deadline counts too. Otherwise the caller could use the
	// machine's credential to keep their access without signing in again.
	if cmp.Or(m.role, machine.Role) == bus.Admin {
		latestAllowed = caller.ExpiresAt
	}
	if latestAllowed == nil || (machineExpiry != nil && !machineExpiry.After(*latestAllowed)) {
		return nil
	}

	until := latestAllowed.UTC().Format(time.RFC3339)
	return bus.E(bus.Forbidden, "your own access ends at %s, so a credential that you create for user %s cannot last longer than that", until, m.username).
		WithHint("ask an admin whose access doesn't expire, or create a new machine user with --expires %s", until)
}

// keepExistingRoles makes the setup keep the machine user's current role and expiry in each room whose --room flag
// names no role. It returns an error if the requested topic limits aren't valid for that role.
func (m *machineAccess) keepExistingRoles(ctx context.Context, b cmdutil.Backend, user string) error {
	m.roomExpiry = map[bus.RoomID]*time.Time{}
	for i, r := range m.rooms {
		if !m.isRoleOmitted[r.Room] {
			continue
		}

		members, err := cmdutil.OwnersAndUser(ctx, b, r.Room, user, false /* includeFormer */)
		if err != nil {
			return err
		}
		if member := cmdutil.FindMember(members, user); member.Status == bus.Present {
			m.rooms[i].Role = member.Role
			m.roomExpiry[r.Room] = member.ExpiresAt
			if err := r.Topics.Validate(member.Role); err != nil {
				return err
			}
		}
	}
	return nil
}

func (m *machineAccess) checkExpiry(ctx context.Context, a *cmdutil.App, b cmdutil.Backend) error {
	patch, err := m.userPatch(ctx, a, b)
	if err != nil {
		return err
	}
	return patch.Validate(cmdutil.ClusterNow(a))
}

// checkRooms returns an error unless an admin can add the machine user to each of m's rooms.
func (m *machineAccess) checkRooms(ctx context.Context, b cmdutil.Backend) error {
	for _, wanted := range m.rooms {
		switch r, err := b.Room(ctx, wanted.Room); {
		case err != nil:
			return err
		case r.Status != bus.RoomActive:
			return bus.E(bus.Conflict, "room %s is archived", r.Room).WithHint("unibusctl room list")
		case r.Encrypted:
			return bus.E(bus.Invalid, "room %s is encrypted, so only its owners can add members and share its key", r.Room).
				WithHint("omit this room for now, then ask one of its owners to run: unibusctl room add %s %s %s",
					r.Room, m.username, cmdutil.MemberFlags(wanted.Role, nil /* until */, wanted.Topics))
		}
	}
	return nil
}

// checkAccounts returns an error unless each application account that the machine user should get is configured on a
// server (Declared). If the user has no grant for an account yet, every node must have that account.
func (m *machineAccess) checkAccounts(ctx context.Context, b cmdutil.Backend) error {
	if len(m.accounts) == 0 {
		return nil
	}

	list, err := b.AppAccounts(ctx, bus.AppAccountQuery{SkipUsage: true})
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

// hasGrant reports whether the machine user is known to have a grant for account. An existing grant may be changed even
// if a server lacks the account.
func (m *machineAccess) hasGrant(ctx context.Context, b cmdutil.Backend, account bus.AppAccount) bool {
	grants, _ := b.Grants(ctx, bus.GrantQuery{Account: account, User: string(m.username)})
	return len(grants) > 0
}

// userPatch returns the change that marks the user as a machine, and sets its expiry and quota.
func (m *machineAccess) userPatch(ctx context.Context, a *cmdutil.App, b cmdutil.Backend) (_ bus.UserPatch, err error) {
	isMachine := true
	var expiry *time.Time
	if m.expires != nil {
		expiry, err = m.expires.ResolveTime(ctx, a, b)
	}
	return bus.UserPatch{Machine: &isMachine, Expires: m.expires != nil, ExpiresAt: expiry, Budget: m.copiedQuota}, err
}

// machineSetup creates a machine user or replaces its key, and gives it its access. The changes are not atomic, and
// need not be: until the credential is printed, nobody has the key that they give access to.
type machineSetup struct {
	machineAccess
	backend cmdutil.Backend
	key     bus.UserKey

	disablesKey bool // nobody keeps the key, so record that it can't be used

	rotation   bus.Change         // the result of replacing the key
	stillEnded []bus.WorkloadInfo // see bus.Consequences

	isMarkedAsMachine bool  // --replace accepts only such a user
	unconfirmed       error // the first change that not all nodes have confirmed
}

// run creates the machine user with the new key, and then gives the user its access. If existing isn't nil, it replaces
// that user's key instead of creating a user.
func (s *machineSetup) run(ctx context.Context, a *cmdutil.App, existing *bus.UserDetail) error {
	if err := s.registerKey(ctx, a, existing); err != nil {
		return err
	}
	if err := s.grantAccess(ctx, a); err != nil {
		return s.unfinishedError(err)
	}
	return nil
}

// registerKey adds a user with the new key, s.key. If existing isn't nil, it replaces that user's key instead. This
// step comes first, so that the old key never gets the new access.
func (s *machineSetup) registerKey(ctx context.Context, a *cmdutil.App, existing *bus.UserDetail) error {
	if existing != nil {
		s.isMarkedAsMachine = true // only a machine user's key can be replaced here
		rotation, err := cmdutil.RotateKey(ctx, a, s.backend, existing.NKey, s.key)
		if err == nil {
			s.rotation = rotation
			s.unconfirmed = cmdutil.CheckConfirmed(rotation,
				bus.Command("keep the credential, and confirm that the old key is revoked: unibusctl user revoke %s --only-this-key",
					existing.NKey))
		}
		return err
	}

	role := cmp.Or(s.role, bus.Member)

	// Add a future admin as a member, and promote it at the very end. Nobody has its key yet, so it must not satisfy
	// the rule that one admin always remains.
	if role == bus.Admin {
		role = bus.Member
	}
	err := s.recordResult(s.backend.AddUser(ctx, s.key, s.username, role))
	if bus.CodeOf(err) == bus.Unavailable {
		return bus.E(bus.Unavailable, "%w", err).
			WithHint("run the command again. If it reports that user %s already exists, first run: unibusctl user set %s --machine", s.username, s.username)
	}
	return err
}

// grantAccess marks the registered user as a machine, and gives it its role, expiry, rooms and accounts. It stops at
// the first error.
func (s *machineSetup) grantAccess(ctx context.Context, a *cmdutil.App) error {
	b := s.backend
	user := s.key.NKey()

	patch, err := s.userPatch(ctx, a, b)
	if err != nil {
		return err
	}
	isNonAdminRole := s.role != "" && s.role != bus.Admin
	if isNonAdminRole {
		patch.Role = &s.role
	}
	patch.DisableKey = s.disablesKey

	patchResult, err := b.PatchUser(ctx, user, patch)
	if s.disablesKey {
		// The key has never been used, so a server that is down has no connection to close. Drop the parts of the
		// result that would report such a server as unconfirmed.
		patchResult.Unproven = nil
		patchResult.Congestion = ""
		patchResult.Verified = len(patchResult.Waiting) == 0
	}
	if err := s.recordResult(patchResult, err); err != nil {
		return err
	}
	s.isMarkedAsMachine = true

	for _, r := range s.memberships() {
		if err := s.recordResult(b.AdmitMember(ctx, r.Room, user, r.Grant())); err != nil {
			return err
		}
	}
	for _, account := range s.accounts {
		// Without permission flags, leave an existing grant alone. If it has ended since it was read, a request would
		// bring it back.
		if _, hasGrant := cmdutil.FindGrant(s.existingGrants, account); hasGrant && s.change.Rights == nil {
			continue
		}
		if err := s.recordResult(b.GrantAccount(ctx, account, user, s.change)); err != nil {
			return err
		}
	}
	for _, g := range s.copiedGrants { // the grants of the machine user that --like names
		if err := s.recordResult(b.GrantAccount(ctx, g.Account, user, copyOfGrant(g))); err != nil {
			return err
		}
	}

	// The admin role comes last, so that a half-finished user never satisfies the rule that one admin always remains.
	if s.role == bus.Admin {
		return s.recordResult(b.PatchUser(ctx, user, bus.UserPatch{Role: &s.role}))
	}
	return nil
}

// recordResult wraps one API call of a machine user's setup. It notes what must be reported at the end, and returns err
// unchanged.
func (s *machineSetup) recordResult(change bus.Change, err error) error {
	// A user's workload logins end when they lose an account, and granting it again doesn't bring them back. Collect
	// those, to tell the admin.
	if change.Consequences != nil {
		s.stillEnded = append(s.stillEnded, change.Consequences.StillEnded...)
	}

	// CheckConfirmed returns an error if the change was made, but not all nodes have confirmed it. Save the first such
	// error instead of returning it. Otherwise no credential could be replaced while a node is down.
	if err == nil && s.unconfirmed == nil {
		s.unconfirmed = cmdutil.CheckConfirmed(change, bus.Command("keep the credential, and check its access: unibusctl user show %s", s.username))
	}
	return err
}

// unfinishedError wraps cause, a failure that has left the machine user with a key that nobody has. The error's hint
// says how to finish the setup.
func (s *machineSetup) unfinishedError(cause error) error {
	hint := "repeat the command with --replace"
	if code := bus.CodeOf(cause); code == bus.Conflict || code == bus.Forbidden {
		hint += ", and omit the room, account or setting that was rejected"
	}
	if !s.isMarkedAsMachine { // --replace accepts only a machine user
		hint = bus.Command("unibusctl user set %s --machine; then %s", s.username, bus.ShellLiteral(hint))
	}
	if s.isCopy { // the access was being copied with --like, which --replace wouldn't finish
		hint = bus.Command("unibusctl user revoke %s; then repeat the command with another username", s.username)
	}

	// Report any cause that counts as a temporary outage, such as a timeout, as Unavailable.
	code := bus.CodeOf(cause)
	if clierr.ExitCode(cause) == clierr.ExitUnavailable {
		code = bus.Unavailable
	}
	return bus.E(code, "setup failed partway: machine user %s exists, but has no credential that works: %w",
		s.username, cause).WithHint("%s", bus.ShellLiteral(hint))
}
