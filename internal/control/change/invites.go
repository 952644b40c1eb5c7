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
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/quorum"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// invite is the stored record of a single-use invite, in KV_UNIBUS_invites. It holds only a hash of the secret, so a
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

	Accounts       []bus.AccountAccess `json:"app_accounts,omitempty"`
	DefaultAccount bus.AppAccount      `json:"default_app_account,omitempty"`
	Home           bus.AppAccount      `json:"home,omitempty"` // see record.User.Home
}

// info returns the invite's public data, which omits the hash of its secret. rev is the record's revision.
func (i invite) info(rev uint64) bus.InviteInfo {
	rooms := i.Rooms
	if rooms == nil {
		rooms = []bus.InvitedRoom{}
	}
	return bus.InviteInfo{
		ID: i.ID, Status: i.Status, Role: i.Role, Handle: i.Handle, Rooms: rooms,
		ExpiresAt: i.ExpiresAt, Access: i.Access, Until: i.Until, CreatedAt: i.CreatedAt, CreatedBy: i.CreatedBy,
		UsedBy: i.UsedBy, Revision: rev, Accounts: i.Accounts, DefaultAccount: i.DefaultAccount, Home: i.Home,
	}
}

// validate returns a bus.Internal error if the invite record has an unknown version, or an invalid role, username, room
// or account.
func (i invite) validate() error {
	_, err := bus.ParseRole(string(i.Role))
	if i.Handle != "" && err == nil {
		_, err = bus.ParseHandle(string(i.Handle))
	}

	for _, r := range i.Rooms {
		_, idErr := bus.ParseRoomID(string(r.Room))
		_, roleErr := bus.ParseRoomRole(string(r.Role))
		err = errors.Join(err, idErr, roleErr)
	}

	// Reuse the validation of a new invite for the accounts.
	err = errors.Join(err, bus.NewInvite{Accounts: i.Accounts, DefaultAccount: i.DefaultAccount}.Validate())
	if i.Home != "" {
		err = errors.Join(err, bus.NewInvite{Role: i.Role, Handle: i.Handle, Rooms: i.Rooms, Accounts: i.Accounts, Home: i.Home}.Validate())
	}
	if i.V != 1 || err != nil {
		return bus.E(bus.Internal, "invite %s cannot be read: version %d: %w", i.ID, i.V, err)
	}
	return nil
}

// CreateInvite creates an invite with which one new user can register, or many if req.Reusable is set. The token is not
// stored; it appears only in the result.
//
// An invite has two separate lifetimes:
//
//   - How long the token can be redeemed: req.TTL, which is stored as ExpiresAt.
//   - How long the new user then has access: either until the time Until, or for the duration Access after joining.
func (s *Store) CreateInvite(ctx context.Context, req bus.NewInvite) (bus.InviteCreated, error) {
	req.Home = InviteHome(s.State(), s.caller.Name, req)
	if err := req.Validate(); err != nil {
		return bus.InviteCreated{}, err
	}

	// Validate Until like any user's expiry.
	if err := (bus.UserPatch{Expires: true, ExpiresAt: req.Until}).Validate(s.core.now()); err != nil {
		return bus.InviteCreated{}, err
	}

	var err error
	if req.Accounts, err = namedInviteAccounts(req, s.core.now()); err != nil {
		return bus.InviteCreated{}, err
	}
	if req.Reusable != nil {
		return s.createReusableInvite(ctx, req)
	}

	if req.Home != "" {
		req.DefaultAccount = req.Home

		// Make concurrent requests take turns, so that each counts the other's invite and sees its username.
		unlock, err := s.core.lockKey(ctx, "the invites of account "+string(req.Home))
		if err != nil {
			return bus.InviteCreated{}, err
		}
		defer unlock()
	}

	if err := s.core.ensureCurrent(ctx); err != nil {
		return bus.InviteCreated{}, err
	}
	a := s.newAttempt()
	defer a.End()

	state := a.State()
	if err := a.checkInviter(ctx, state, req); err != nil {
		return bus.InviteCreated{}, err
	}
	if err := checkInvitedRooms(state, req.Rooms); err != nil {
		return bus.InviteCreated{}, err
	}
	if err := checkGrantableAccounts(req.Accounts); err != nil {
		return bus.InviteCreated{}, err
	}

	// Check that the username is free. Other invites for the same name don't count against it.
	if req.Handle != "" {
		if err := checkHandleAvailable(state, a.caller, &handleClaim{handle: req.Handle, invited: true}); err != nil {
			return bus.InviteCreated{}, err
		}
	}

	token := newInviteToken()
	inv := a.newInvite(state, req, token)
	if err := inv.validate(); err != nil {
		return bus.InviteCreated{}, bus.E(bus.Invalid, "this invite is refused: %w", err)
	}

	// Nobody may give access for longer than they have it. An invite for an admin gets a stricter check (Control),
	// because the caller could redeem it to get back in after losing their own access. So does an owner's invite.
	delegation := access.Delegation{Account: inv.Home, Until: inv.latestUserExpiry(), Control: inv.Role == bus.Admin || inv.Home != ""}
	if err := access.MayDelegate(state, a.caller.Name, delegation); err != nil {
		return bus.InviteCreated{}, err
	}

	rev, err := a.write(ctx, stream.Invites, inv.ID, inv, writeCondition{})
	if err != nil {
		return bus.InviteCreated{}, err
	}

	// Reserve the username. If that fails, somebody has just taken it, so withdraw the invite. A failure to withdraw is
	// harmless, because nobody has the token.
	if inv.Handle != "" {
		if err := a.reserveForInvite(ctx, inv.Handle, inv.ID); err != nil {
			_, _, _ = a.withdrawInvite(ctx, inv.ID)
			return bus.InviteCreated{}, err
		}
	}
	return bus.InviteCreated{InviteInfo: inv.info(rev), Token: token.String()}, nil
}

// newInvite builds the record of the single-use invite that req asks for, to be redeemed with token.
func (a *Attempt) newInvite(state access.State, req bus.NewInvite, token inviteToken) invite {
	inv := invite{
		V: 1, ID: token.id, Secret: token.hash(), Status: bus.InviteOpen,
		Role: req.Role, Handle: req.Handle, Rooms: req.Rooms, Accounts: req.Accounts, DefaultAccount: req.DefaultAccount, Home: req.Home,
		ExpiresAt: a.timestamp().Add(cmp.Or(req.TTL, bus.DefaultInviteTTL)),
		Access:    int64(req.Access / time.Second),
		CreatedBy: a.caller.Name,
		CreatedAt: access.GrantTimestamp(state, a.caller.Key, "" /* no room */),
	}

	// As in GrantTimestamp, a node with a faster clock may have dated the caller's ownership.
	if since, _ := access.OwnerSince(state, a.caller.Key, req.Home); since.After(inv.CreatedAt) {
		inv.CreatedAt = since
	}

	// If the request doesn't limit the user's access, a new user who isn't an admin inherits the caller's expiry.
	if req.Until == nil && req.Access == 0 {
		req.Until = newUserExpiry(state, a.caller, req.Role, nil)
		if req.Home != "" {
			req.Until = access.LatestInvitedAccess(state, a.caller.Name, req.Home)
		}
	}

	// The token must not be redeemable after the access that it gives has ended.
	if req.Until != nil {
		inv.Until = truncateTime(req.Until)
		if inv.Until.Before(inv.ExpiresAt) {
			inv.ExpiresAt = *inv.Until
		}
	}
	return inv
}

// latestUserExpiry returns the latest time at which the invited user's access can end, or nil if it never does. With
// Access, that comes from redeeming the token at the last moment.
func (i invite) latestUserExpiry() *time.Time {
	if i.Access == 0 {
		return i.Until
	}
	return new(i.ExpiresAt.Add(time.Duration(i.Access) * time.Second))
}

// checkInvitedRooms returns an error if an invite cannot give access to one of rooms: the room isn't active, or the
// invite's topics aren't allowed there.
func checkInvitedRooms(state access.State, rooms []bus.InvitedRoom) error {
	for _, r := range rooms {
		if err := requireActiveRoom(state, r.Room); err != nil {
			return err
		}
		if err := access.CheckTopics(state, r.Room, r.Role, r.Topics); err != nil {
			return err
		}
	}
	return nil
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

// withValidity sets the Dead field, the reason why an invite can't be used, in each open invite that is no longer
// valid. It modifies and returns invites.
func withValidity(state access.State, invites []bus.InviteInfo) []bus.InviteInfo {
	for idx, info := range invites {
		if info.Status != bus.InviteOpen {
			continue
		}
		invites[idx].Dead = inviterLostReason(state, info.CreatedBy, info.CreatedAt, info.Home)
		if invites[idx].Dead == "" && info.Handle != "" {
			if _, _, taken := state.UserByHandle(info.Handle); taken {
				invites[idx].Dead = fmt.Sprintf("somebody else is called %s", info.Handle)
			}
		}
	}
	return invites
}

// listInvites reads all single-use invites, newest first. It skips records that are invalid or stored under the wrong
// key.
func (c *storeCore) listInvites(ctx context.Context) ([]bus.InviteInfo, error) {
	invites := []bus.InviteInfo{}
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()

	for msg, err := range c.latestRecords(ctx, stream.Invites) {
		if err != nil {
			return invites, bus.E(bus.Unavailable, "read the invites: %w", err)
		}
		var inv invite
		if json.Unmarshal(msg.Data, &inv) == nil && msg.Subject == stream.Subject(stream.Invites, inv.ID) && inv.validate() == nil {
			invites = append(invites, inv.info(msg.Sequence))
		}
	}

	slices.SortFunc(invites, compareNewestFirst)
	return invites, nil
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

	if owner, isOwner := actingOwner(s.State(), s.caller.Name); isOwner {
		if err := s.checkOwnsInvite(ctx, owner, id); err != nil {
			return info, false, err
		}
	}

	// Reusable invites are stored with the user records, and single-use invites in their own bucket.
	if access.RevisionOf(s.State(), access.InviteKey(id)) != 0 {
		return s.withdrawReusableInvite(ctx, id)
	}

	a := s.newAttempt()
	defer a.End()
	return a.withdrawInvite(ctx, id)
}

// withdrawInvite implements WithdrawInvite for a single-use invite. It returns a bus.Conflict error if somebody has
// used the invite, unless they never finished joining. already reports that it was withdrawn before.
func (a *Attempt) withdrawInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	for {
		inv, rev, err := a.readInvite(ctx, id)
		if err != nil {
			return info, false, err
		}
		if inv.Status == bus.InviteUsed {
			if err := a.ensureCurrent(ctx); err != nil { // needed to see whether the user has been registered
				return info, false, err
			}
		}

		switch {
		case inv.Status == bus.InviteUsed && !isAbandonedInvite(a.State(), inv):
			usedErr := bus.E(bus.Conflict, "invite %s was used by %s", id, inv.UsedBy)
			if inv.Home != "" { // the caller may be an owner, who can't revoke a user
				return info, false, usedErr.WithHint("unibusctl account revoke %s %s", inv.Home, inv.UsedBy)
			}
			return info, false, usedErr.WithHint("unibusctl user revoke %s", inv.UsedBy)
		case inv.Status == bus.InviteWithdrawn:
			return inv.info(rev), true, nil
		}

		inv.Status = bus.InviteWithdrawn
		rev, err = a.write(ctx, stream.Invites, id, inv, writeCondition{revision: rev})
		if bus.CodeOf(err) == bus.Conflict {
			continue // somebody redeemed or withdrew it just now
		}
		return inv.info(rev), false, err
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

// loadRedeemableInvite returns the single-use invite that token identifies, and its revision. It returns a
// bus.Unauthenticated error if key may not redeem the invite now.
func (c *storeCore) loadRedeemableInvite(ctx context.Context, token string, key bus.UserKey) (invite, uint64, error) {
	parsed, err := parseInviteToken(token)
	if err != nil {
		return invite{}, 0, err
	}

	inv, rev, err := c.readInvite(ctx, parsed.id)
	if bus.CodeOf(err) == bus.NotFound {
		return invite{}, 0, invalidInviteError("unknown")
	}
	if err != nil {
		return invite{}, 0, err
	}
	// Looking up an unknown ID is slow, because it asks every replica. Make the other rejections take as long, by
	// looking up a nonexistent key, so that their timing does not reveal which IDs exist.
	reject := func(reason string) (invite, uint64, error) {
		_, _ = c.Last(ctx, stream.Invites, parsed.id+"x")
		return invite{}, 0, invalidInviteError(reason)
	}

	if subtle.ConstantTimeCompare([]byte(inv.Secret), []byte(parsed.hash())) != 1 {
		return reject("secret")
	}
	switch {
	case inv.Status == bus.InviteUsed && *inv.UsedBy == key: // the key that began to join may finish, even after the expiry
	case inv.Status != bus.InviteOpen:
		return reject(string(inv.Status))
	case !c.now().Before(inv.ExpiresAt):
		return reject("expired")
	}
	return inv, rev, checkInviteCreator(c.State(), inv)
}

// checkInviteCreator rejects an invite whose creator is no longer an active admin, or an owner of its home account.
// Otherwise a revoked admin could still add users.
func checkInviteCreator(state access.State, i invite) error {
	if reason := inviterLostReason(state, i.CreatedBy, i.CreatedAt, i.Home); reason != "" {
		return invalidInviteError(reason)
	}
	return nil
}

// InvalidInviterReason returns why the invites created by createdBy are no longer valid, or "" if they are valid. The creator
// must be an active admin or an operator.
func InvalidInviterReason(state access.State, createdBy string) string {
	k, err := bus.ParseUserKey(createdBy)
	if err != nil { // an operator, who has no user key, made it
		return ""
	}
	u, _, ok := state.User(k)
	if !ok {
		return "the record of who made it cannot be read"
	}
	return cannotInviteReason(u, state.Now)
}

// AdminLostReason checks that the creator of an invite has been an active admin without interruption since the given
// time. It returns the reason if not, and "" if so. An operator always passes.
func AdminLostReason(state access.State, createdBy string, since time.Time) string {
	creatorKey, notUserErr := bus.ParseUserKey(createdBy) // fails for an operator, whose name isn't a key

	// First check the present: the creator must be an active admin now. An operator gets no reason here and has no
	// history to check, so return "" for them at once.
	if reason := InvalidInviterReason(state, createdBy); reason != "" || notUserErr != nil {
		return reason
	}

	// Then check the past, which catches an admin role that was lost and regained.
	if held, reason := access.HeldSince(state, creatorKey, access.Right{Admin: true}, since); !held {
		return fmt.Sprintf("%s, who made it, %s", state.NameOf(creatorKey), reason)
	}
	return ""
}

// cannotInviteReason returns why a user's invites are invalid, or "" if they are valid: only an active admin may invite.
func cannotInviteReason(u record.User, now time.Time) string {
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

// withdrawInvitesOf withdraws the outstanding single-use invites of a user who is about to become an active admin
// again. Those invites became invalid when the user stopped being an admin. They would now work again, although their
// recipients may no longer be welcome.
func (a *Attempt) withdrawInvitesOf(ctx context.Context, admin bus.UserKey) error {
	invites, err := a.listInvites(ctx)
	if err != nil {
		return err
	}

	for _, info := range invites {
		expired := info.Status == bus.InviteOpen && !a.now().Before(info.ExpiresAt)
		isDated := info.Home != "" // it may rest on ownership instead, and its dates decide: see inviterLostReason
		if info.Status == bus.InviteWithdrawn || info.CreatedBy != admin.NKey() || expired || isDated {
			continue
		}

		// A used invite is still outstanding if its user hasn't finished joining.
		if info.Status == bus.InviteUsed {
			if _, _, joined := a.State().User(*info.UsedBy); joined {
				continue
			}
		}

		// A conflict means that somebody has joined with the invite.
		if _, _, err := a.withdrawInvite(ctx, info.ID); err != nil && bus.CodeOf(err) != bus.Conflict {
			return err
		}
	}
	return nil
}

var inviteIDPattern = regexp.MustCompile(`^[0-9a-f]{16}$`)

// readInvite fetches and validates the single-use invite with this ID, and returns it with its revision. It returns a
// bus.NotFound error if there is none, and bus.Internal if the record is invalid.
func (c *storeCore) readInvite(ctx context.Context, id string) (invite, uint64, error) {
	msg, err := c.Last(ctx, stream.Invites, id)
	if err != nil {
		return invite{}, 0, bus.E(bus.Unavailable, "%s: read of invite %s: %w", quorum.Fault(err), id, err)
	}
	if msg == nil {
		return invite{}, 0, noInviteError(id)
	}

	var inv invite
	if err := json.Unmarshal(msg.Data, &inv); err != nil {
		return invite{}, 0, bus.E(bus.Internal, "invite %s cannot be read: %w", id, err)
	}
	if inv.ID != id || (inv.Status == bus.InviteUsed && inv.UsedBy == nil) {
		return invite{}, 0, bus.E(bus.Internal, "invite %s cannot be read", id)
	}
	return inv, msg.Sequence, inv.validate()
}

func noInviteError(id string) error {
	return bus.E(bus.NotFound, "no invite %s", id).WithHint("unibusctl invite list")
}
