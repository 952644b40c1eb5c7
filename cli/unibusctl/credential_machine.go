package main

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/term"
)

// machineAccess is what credential create gives a machine.
type machineAccess struct {
	handle   bus.Handle
	role     bus.Role // empty: a new machine is a member, and an existing one keeps its role
	expires  *deadline
	rooms    []bus.InvitedRoom
	accounts []bus.AppAccount
	rights   *bus.AccountRights // nil: a first grant is full, and an existing one keeps its rights
}

// limit applies topics to the rooms, and rights to the accounts.
func (m *machineAccess) limit(topics *bus.TopicPermissions, rights *rightsFlags) (err error) {
	m.rights, err = rights.rights()
	switch {
	case err != nil:
		return err
	case m.rights != nil && len(m.accounts) == 0:
		return term.Usagef("these flags limit the application accounts of the machine: add --account ACCOUNT")
	case topics != nil && len(m.rooms) == 0:
		return term.Usagef("--subscribe and --publish limit the rooms of the machine: add --room ROOM")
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

// check finds the mistakes that would stop the command halfway, when the handle is spent or the old key revoked. With replace
// it returns the machine as it is now.
func (m *machineAccess) check(ctx context.Context, a *app, b backend, replace bool) (*bus.UserDetail, error) {
	var me bus.UserDetail
	var err error
	if !a.settings.direct {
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
		return nil, nil
	case err != nil:
		return nil, err
	case former.Kind().IsHook() || !former.Kind().IsMachine():
		return nil, bus.E(bus.Conflict, "%s exists already, and is not a machine", m.handle).
			WithHint("unibusctl user show %s; user set --machine marks one whose creation was interrupted", m.handle)
	case !replace:
		return nil, bus.E(bus.Conflict, "%s exists already, and its credential cannot be shown again", m.handle).
			WithHint("the same command with --replace, which revokes the old credential")
	case former.SignPub == me.SignPub:
		return nil, bus.E(bus.Forbidden, "%s cannot replace its own credential, because a failure would lock it out", m.handle).
			WithHint("let another admin run the command")
	case former.ExpiresAt != nil && !clusterNow(a).Before(*former.ExpiresAt) && m.expires == nil:
		return nil, bus.E(bus.Conflict, "%s has expired, and a new credential would not work", m.handle).
			WithHint("the same command with --expires 90d")
	}
	return &former, nil
}

func (m *machineAccess) checkExpiry(ctx context.Context, a *app, b backend) error {
	patch, err := m.patch(ctx, a, b)
	if err != nil {
		return err
	}
	return patch.Validate(clusterNow(a))
}

func (m *machineAccess) checkRooms(ctx context.Context, b backend) error {
	for _, wanted := range m.rooms {
		switch r, err := b.Room(ctx, wanted.Room); {
		case err != nil:
			return err
		case r.Status != bus.RoomActive:
			return bus.E(bus.Conflict, "room %s is archived", r.Room).WithHint("unibusctl room list")
		case r.Encrypted:
			return bus.E(bus.Invalid, "room %s is encrypted, so an owner must share its key", r.Room).
				WithHint("leave it out, and later: unibusctl room add %s %s", r.Room, m.handle)
		}
	}
	return nil
}

func (m *machineAccess) checkAccounts(ctx context.Context, b backend) error {
	if len(m.accounts) == 0 {
		return nil
	}
	list, err := b.AppAccounts(ctx, bus.AppAccountQuery{})
	if err != nil {
		return err
	}
	for _, name := range m.accounts {
		if !slices.ContainsFunc(list.Accounts, func(x bus.AppAccountInfo) bool { return x.Name == name && x.Declared }) {
			return bus.E(bus.NotFound, "no server has the account %s", name).WithHint("unibusctl account list")
		}
	}
	return nil
}

// patch returns the change that marks the user as a machine, and sets its expiry.
func (m *machineAccess) patch(ctx context.Context, a *app, b backend) (_ bus.UserPatch, err error) {
	isMachine := true
	var end *time.Time
	if m.expires != nil {
		end, err = m.expires.resolveTime(ctx, a, b)
	}
	return bus.UserPatch{Machine: &isMachine, Expires: m.expires != nil, ExpiresAt: end}, err
}

// machineSetup makes the changes of credential create. They are not atomic, and need not be: until the credential is printed,
// nobody has the key that they give access to.
type machineSetup struct {
	machineAccess
	backend backend
	key     bus.UserKey

	rotation bus.Change // the result of replacing the key

	isMarked    bool  // the user is a machine, so that --replace accepts it
	unconfirmed error // the first change that not all nodes have confirmed
}

// run creates the machine, or replaces the key of former, and gives it its access.
func (s *machineSetup) run(ctx context.Context, a *app, former *bus.UserDetail) error {
	if err := s.register(ctx, a, former); err != nil {
		return err
	}
	if err := s.grant(ctx, a); err != nil {
		return s.unfinishedError(err)
	}
	return nil
}

// register adds the user with the new key, or gives it to former. That comes first, so that an old key gains nothing.
func (s *machineSetup) register(ctx context.Context, a *app, former *bus.UserDetail) error {
	if former != nil {
		s.isMarked = true
		change, err := rotateKey(ctx, a, s.backend, former.NKey, s.key)
		if err == nil {
			s.rotation = change
			s.unconfirmed = checkConfirmed(change, bus.Command("keep the credential; unibusctl user revoke %s --only-this-key proves it", former.NKey))
		}
		return err
	}
	role := cmp.Or(s.role, bus.Member)
	if role == bus.Admin { // an admin whose key nobody has must not count as the last one
		role = bus.Member
	}
	err := s.record(s.backend.AddUser(ctx, s.key, s.handle, role))
	if bus.CodeOf(err) == bus.Unavailable {
		return bus.E(bus.Unavailable, "%w", err).
			WithHint("repeat the command; if %s exists then, first: unibusctl user set %s --machine", s.handle, s.handle)
	}
	return err
}

func (s *machineSetup) grant(ctx context.Context, a *app) error {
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
	if err := s.record(b.PatchUser(ctx, user, patch)); err != nil {
		return err
	}
	s.isMarked = true
	for _, r := range s.rooms {
		if err := s.record(b.AdmitMember(ctx, r.Room, user, bus.MemberGrant{Role: r.Role, Topics: r.Topics})); err != nil {
			return err
		}
	}
	for _, account := range s.accounts {
		if err := s.record(b.GrantAccount(ctx, account, user, bus.GrantChange{Rights: s.rights})); err != nil {
			return err
		}
	}
	if s.role == bus.Admin {
		return s.record(b.PatchUser(ctx, user, bus.UserPatch{Role: &s.role}))
	}
	return nil
}

// record remembers a change that is committed but not confirmed. The command goes on, or no credential could be replaced while
// a node is down.
func (s *machineSetup) record(change bus.Change, err error) error {
	if err == nil && s.unconfirmed == nil {
		s.unconfirmed = checkConfirmed(change, bus.Command("keep the credential; unibusctl user show %s shows its access", s.handle))
	}
	return err
}

// unfinishedError says how to go on after a failure that has left the machine with a key that nobody has.
func (s *machineSetup) unfinishedError(cause error) error {
	next := "repeat the command with --replace"
	if !s.isMarked {
		next = bus.Command("unibusctl user set %s --machine; then %s", s.handle, bus.ShellLiteral(next))
	}
	code := bus.CodeOf(cause)
	if term.ExitCode(cause) == term.ExitUnavailable {
		code = bus.Unavailable
	}
	return bus.E(code, "%s exists, but has no credential that works: %w", s.handle, cause).WithHint("%s", bus.ShellLiteral(next))
}
