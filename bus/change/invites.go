package change

import (
	"cmp"
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/quorum"
	"unibus.internal/bus/stream"
)

// invite is a record of KV_UNIBUS_invites. It holds only a hash of the secret, so a
// reader of the bucket or of a backup cannot redeem it.
type invite struct {
	V         int               `json:"v"`
	ID        string            `json:"id"`
	Secret    string            `json:"secret_sha256"`
	Status    bus.InviteStatus  `json:"status"`
	Role      bus.Role          `json:"role"`
	Handle    bus.Handle        `json:"handle,omitempty"`
	Rooms     []bus.InvitedRoom `json:"rooms"`
	ExpiresAt time.Time         `json:"expires_at"`
	Access    int64             `json:"access_seconds,omitempty"` // duration of the new user's access; 0 means no expiry
	Until     *time.Time        `json:"access_until,omitempty"`   // expiry of that access, as an alternative to Access
	CreatedAt time.Time         `json:"created_at"`
	CreatedBy string            `json:"created_by"`
	UsedBy    *bus.UserKey      `json:"used_by,omitempty"`
	UsedAt    *time.Time        `json:"used_at,omitempty"`

	// Accounts and DefaultAccount are stored from level 12 on.
	Accounts       []bus.AccountAccess `json:"app_accounts,omitempty"`
	DefaultAccount bus.AppAccount      `json:"default_app_account,omitempty"`
}

func (i invite) info(rev uint64) bus.InviteInfo {
	rooms := i.Rooms
	if rooms == nil {
		rooms = []bus.InvitedRoom{}
	}
	return bus.InviteInfo{
		ID: i.ID, Status: i.Status, Role: i.Role, Handle: i.Handle, Rooms: rooms,
		ExpiresAt: i.ExpiresAt, Access: i.Access, Until: i.Until, CreatedAt: i.CreatedAt, CreatedBy: i.CreatedBy,
		UsedBy: i.UsedBy, Revision: rev, Accounts: i.Accounts, DefaultAccount: i.DefaultAccount,
	}
}

func (i invite) validate() error {
	_, err := bus.ParseRole(string(i.Role))
	if i.Handle != "" && err == nil {
		_, err = bus.ParseHandle(string(i.Handle))
	}
	for _, r := range i.Rooms {
		_, err1 := bus.ParseRoomID(string(r.Room))
		_, err2 := bus.ParseRoomRole(string(r.Role))
		err = errors.Join(err, err1, err2)
	}
	err = errors.Join(err, bus.NewInvite{Accounts: i.Accounts, DefaultAccount: i.DefaultAccount}.Validate())
	if i.V != 1 || err != nil {
		return bus.E(bus.Internal, "invite %s cannot be read: version %d: %w", i.ID, i.V, err)
	}
	return nil
}

// CreateInvite creates an invite with which one new user can register, or many if r.Reusable is set. The token is not stored;
// it appears only in the result.
func (s *Store) CreateInvite(ctx context.Context, r bus.NewInvite) (bus.InviteCreated, error) {
	if err := r.Validate(); err != nil {
		return bus.InviteCreated{}, err
	}
	if err := (bus.UserPatch{Expires: true, ExpiresAt: r.Until}).Validate(s.core.now()); err != nil {
		return bus.InviteCreated{}, err
	}
	if r.Reusable != nil {
		return s.createReusableInvite(ctx, r)
	}
	if err := s.core.ensureCurrent(ctx); err != nil {
		return bus.InviteCreated{}, err
	}
	a := s.newAttempt()
	defer a.End()
	state := a.State()
	if err := cmp.Or(checkInvitedRooms(state, r.Rooms), checkInvitedAccounts(state, r.Accounts)); err != nil {
		return bus.InviteCreated{}, err
	}
	if r.Handle != "" {
		if err := checkHandleAvailable(state, a.caller, &handleClaim{handle: r.Handle, invited: true}); err != nil {
			return bus.InviteCreated{}, err
		}
	}
	token := newInviteToken()
	i := invite{
		V: 1, ID: token.id, Secret: token.hash(), Status: bus.InviteOpen, Role: r.Role, Handle: r.Handle, Rooms: r.Rooms,
		ExpiresAt: a.timestamp().Add(cmp.Or(r.TTL,
			bus.DefaultInviteTTL)), Access: int64(r.Access / time.Second), CreatedBy: a.caller.Name,
		CreatedAt: access.GrantTimestamp(state, a.caller.Key, ""), Accounts: r.Accounts, DefaultAccount: r.DefaultAccount,
	}
	if r.Until == nil && r.Access == 0 {
		r.Until = newUserExpiry(state, a.caller, r.Role, nil)
	}
	if r.Until != nil {
		i.Until = truncateTime(r.Until)
		if i.Until.Before(i.ExpiresAt) {
			i.ExpiresAt = *i.Until
		}
	}
	if err := i.validate(); err != nil {
		return bus.InviteCreated{}, bus.E(bus.Invalid, "this invite is refused: %w", err)
	}
	if err := checkRoleLevel(state, i.Role); err != nil {
		return bus.InviteCreated{}, err
	}
	invitee := bus.User{Role: i.Role, ExpiresAt: i.Until}
	if i.Access != 0 {
		end := i.ExpiresAt.Add(time.Duration(i.Access) * time.Second)
		invitee.ExpiresAt = &end
	}
	if err := access.MayDelegate(state, a.caller.Name,
		access.Delegation{Until: invitee.ExpiresAt, Control: i.Role == bus.Admin}); err != nil {
		return bus.InviteCreated{}, err
	}
	rev, err := a.write(ctx, stream.Invites, i.ID, i, writeCondition{})
	if err == nil && i.Handle != "" {
		if err = a.reserveForInvite(ctx, i.Handle, i.ID); err != nil { // somebody has just taken the handle
			_, _, _ = a.withdrawInvite(ctx, i.ID) // nobody has the token
		}
	}
	return bus.InviteCreated{InviteInfo: i.info(rev), Token: token.String()}, err
}

// checkInvitedRooms returns an error if an invite cannot lead into one of rooms.
func checkInvitedRooms(state access.State, rooms []bus.InvitedRoom) error {
	for _, r := range rooms {
		if err := cmp.Or(requireActiveRoom(state, r.Room), access.CheckTopics(state, r.Room, r.Role, r.Topics)); err != nil {
			return err
		}
	}
	return nil
}

// checkInvitedAccounts returns an error if a personal invite cannot grant these accounts. An older service would register the
// user without them.
func checkInvitedAccounts(state access.State, accounts []bus.AccountAccess) error {
	if len(accounts) == 0 {
		return nil
	}
	if state.Level < stream.Level12 {
		return bus.E(bus.Conflict, "a personal invite that grants an account needs a cluster of level %d, and this one has level %d",
			stream.Level12, state.Level).
			WithHint("unibusctl cluster rollout finish; or omit --account, and run unibusctl account grant after the user has joined")
	}
	return checkGrantableAccounts(state, accounts)
}

// Invites returns all invites whose records still exist, newest first. If an open invite is no longer valid, Dead has
// the reason.
func (s *Store) Invites(ctx context.Context) ([]bus.InviteInfo, error) {
	all, err := s.core.listInvites(ctx)
	state := s.State()
	all = append(withValidity(state, all), reusableInviteInfos(state)...)
	slices.SortFunc(all, compareNewestFirst)
	return all, err
}

func compareNewestFirst(a, b bus.InviteInfo) int {
	return cmp.Or(b.CreatedAt.Compare(a.CreatedAt), cmp.Compare(a.ID, b.ID))
}

// withValidity sets Dead in those invites of out that are open but no longer valid, and returns out.
func withValidity(state access.State, out []bus.InviteInfo) []bus.InviteInfo {
	for n, i := range out {
		if i.Status != bus.InviteOpen {
			continue
		}
		out[n].Dead = AdminLostReason(state, i.CreatedBy, i.CreatedAt)
		if out[n].Dead == "" && i.Handle != "" {
			if _, _, taken := state.UserByHandle(i.Handle); taken {
				out[n].Dead = fmt.Sprintf("somebody else is called %s", i.Handle)
			}
		}
	}
	return out
}

// listInvites reads all invites that work once.
func (c *storeCore) listInvites(ctx context.Context) ([]bus.InviteInfo, error) {
	out := []bus.InviteInfo{}
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()
	for m, err := range c.latestRecords(ctx, stream.Invites) {
		if err != nil {
			return out, bus.E(bus.Unavailable, "read the invites: %w", err)
		}
		var i invite
		if json.Unmarshal(m.Data, &i) == nil && m.Subject == stream.Subject(stream.Invites, i.ID) && i.validate() == nil {
			out = append(out, i.info(m.Sequence))
		}
	}
	slices.SortFunc(out, compareNewestFirst)
	return out, nil
}

// WithdrawInvite invalidates an invite that is open, or whose user never finished joining. already reports that it was
// withdrawn before. The hosts of a reusable invite keep their access: see RevokeInviteUsers.
func (s *Store) WithdrawInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	if !inviteIDPattern.MatchString(id) {
		return info, false, bus.E(bus.Invalid, "an invite id must be 16 hex digits").WithHint("unibusctl invite list")
	}
	if err := s.core.ensureCurrent(ctx); err != nil {
		return info, false, err
	}
	if access.RevisionOf(s.State(), access.InviteKey(id)) != 0 {
		return s.withdrawReusableInvite(ctx, id)
	}
	a := s.newAttempt()
	defer a.End()
	return a.withdrawInvite(ctx, id)
}

func (a *Attempt) withdrawInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	for {
		i, rev, err := a.readInvite(ctx, id)
		if err == nil && i.Status == bus.InviteUsed {
			err = a.ensureCurrent(ctx)
		}
		switch {
		case err != nil:
			return info, false, err
		case i.Status == bus.InviteUsed && !isAbandonedInvite(a.State(), i):
			return info, false, bus.E(bus.Conflict, "invite %s was used by %s", id, i.UsedBy).
				WithHint("unibusctl user revoke %s", i.UsedBy)
		case i.Status == bus.InviteWithdrawn:
			return i.info(rev), true, nil
		}
		i.Status = bus.InviteWithdrawn
		rev, err = a.write(ctx, stream.Invites, id, i, writeCondition{revision: rev})
		if bus.CodeOf(err) == bus.Conflict {
			continue // somebody redeemed or withdrew it just now
		}
		return i.info(rev), false, err
	}
}

// isAbandonedInvite reports whether somebody began to redeem the used invite i but never completed the registration. A
// registration still in progress is assumed to take less than access.MaxRevokeDelay.
func isAbandonedInvite(state access.State, i invite) bool {
	_, _, joined := state.User(*i.UsedBy)
	return !joined && i.UsedAt != nil && state.Now.Sub(*i.UsedAt) > access.MaxRevokeDelay
}

// invalidInviteError returns the error for an invalid invite token. Clients get the same response for every such error, so
// guessing tokens reveals nothing. reason is for the log.
func invalidInviteError(reason string) *bus.Error {
	return bus.E(bus.Unauthenticated, "this invite cannot be redeemed: %s", reason)
}

// CheckInvite returns nil if key may redeem the invite token now. Otherwise it returns a bus.Unauthenticated error whose
// reason is meant for the log, or a bus.Unavailable error if the invite could not be fetched.
func (s *Store) CheckInvite(ctx context.Context, token string, key bus.UserKey) error {
	_, _, err := s.core.loadRedeemableInvite(ctx, token, key)
	return err
}

func (c *storeCore) loadRedeemableInvite(ctx context.Context, token string, key bus.UserKey) (invite, uint64, error) {
	t, err := parseInviteToken(token)
	if err != nil {
		return invite{}, 0, err
	}
	i, rev, err := c.readInvite(ctx, t.id)
	if bus.CodeOf(err) == bus.NotFound {
		return invite{}, 0, invalidInviteError("unknown")
	}
	if err != nil {
		return invite{}, 0, err
	}
	// An unknown id is looked up on every replica. Other refusals make such a lookup too, so that
	// their time does not tell which ids exist.
	refuse := func(reason string) (invite, uint64, error) {
		_, _ = c.Last(ctx, stream.Invites, t.id+"x")
		return invite{}, 0, invalidInviteError(reason)
	}
	if subtle.ConstantTimeCompare([]byte(i.Secret), []byte(t.hash())) != 1 {
		return refuse("secret")
	}
	switch {
	case i.Status == bus.InviteUsed && *i.UsedBy == key: // the key that began may finish, even after the expiry
	case i.Status != bus.InviteOpen:
		return refuse(string(i.Status))
	case !c.now().Before(i.ExpiresAt):
		return refuse("expired")
	}
	return i, rev, checkInviteCreator(c.State(), i)
}

// checkInviteCreator rejects an invite whose creator is no longer an active admin. Otherwise a revoked admin could
// still add users.
func checkInviteCreator(state access.State, i invite) error {
	if reason := AdminLostReason(state, i.CreatedBy, i.CreatedAt); reason != "" {
		return invalidInviteError(reason)
	}
	return nil
}

// InvalidInviterReason returns why the invites created by createdBy are no longer valid, or "" if they are valid. The creator
// must be an active admin or an operator.
func InvalidInviterReason(state access.State, createdBy string) string {
	k, err := bus.ParseUserKey(createdBy)
	if err != nil { // the holder of the ops seed made it on a node
		return ""
	}
	u, _, ok := state.User(k)
	if !ok {
		return "the record of who made it cannot be read"
	}
	return cannotInviteReason(u, state.Now)
}

// AdminLostReason returns why createdBy has not been an active admin continuously since the given time, or "" if they have
// been or are an operator. Unlike InvalidInviterReason, it also detects an admin role that was lost and later regained.
func AdminLostReason(state access.State, createdBy string, since time.Time) string {
	k, err := bus.ParseUserKey(createdBy)
	if reason := InvalidInviterReason(state, createdBy); reason != "" || err != nil {
		return reason
	}
	if held, reason := access.HeldSince(state, k, access.Right{Admin: true}, since); !held {
		return fmt.Sprintf("%s, who made it, %s", state.NameOf(k), reason)
	}
	return ""
}

// cannotInviteReason returns why a user's invites are invalid, or "" if they are valid: only an active admin may invite.
func cannotInviteReason(u bus.User, now time.Time) string {
	switch {
	case u.RotatedTo != nil:
		return fmt.Sprintf("%s made it with a key that is replaced", u.Handle)
	case u.Status != bus.Active:
		return fmt.Sprintf("%s, who made it, is %s", u.Handle, u.Status)
	case !u.ActiveAt(now):
		return fmt.Sprintf("the access of %s, who made it, has ended", u.Handle)
	case u.Role != bus.Admin:
		return fmt.Sprintf("%s, who made it, is no admin any more", u.Handle)
	}
	return ""
}

// withdrawInvitesOf withdraws the open invites of a user who is about to become an active admin again. Otherwise the
// invalidated invites would work again, although their recipients may no longer be welcome.
func (a *Attempt) withdrawInvitesOf(ctx context.Context, by bus.UserKey) error {
	all, err := a.listInvites(ctx)
	if err != nil {
		return err
	}
	for _, i := range all {
		expired := i.Status == bus.InviteOpen && !a.now().Before(i.ExpiresAt)
		if i.Status == bus.InviteWithdrawn || i.CreatedBy != by.NKey() || expired {
			continue
		}
		if i.Status == bus.InviteUsed {
			if _, _, joined := a.State().User(*i.UsedBy); joined {
				continue
			}
		}
		if _, _, err := a.withdrawInvite(ctx, i.ID); err != nil && bus.CodeOf(err) != bus.Conflict {
			// Conflict: somebody has joined with it
			return err
		}
	}
	return nil
}

var inviteIDPattern = regexp.MustCompile(`^[0-9a-f]{16}$`)

func (c *storeCore) readInvite(ctx context.Context, id string) (invite, uint64, error) {
	m, err := c.Last(ctx, stream.Invites, id)
	if err != nil {
		return invite{}, 0, bus.E(bus.Unavailable, "%s: read of invite %s: %w", quorum.Fault(err), id, err)
	}
	if m == nil {
		return invite{}, 0, bus.E(bus.NotFound, "no invite %s", id).WithHint("unibusctl invite list")
	}
	var i invite
	if err := json.Unmarshal(m.Data, &i); err != nil {
		return invite{}, 0, bus.E(bus.Internal, "invite %s cannot be read: %w", id, err)
	}
	if i.ID != id || (i.Status == bus.InviteUsed && i.UsedBy == nil) {
		return invite{}, 0, bus.E(bus.Internal, "invite %s cannot be read", id)
	}
	return i, m.Sequence, i.validate()
}
