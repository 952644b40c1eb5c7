package change

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base32"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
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
	Access    int64             `json:"access_seconds,omitempty"` // length of the new user's access; 0: no end
	Until     *time.Time        `json:"access_until,omitempty"`   // end of that access, instead of its length
	CreatedAt time.Time         `json:"created_at"`
	CreatedBy string            `json:"created_by"`
	UsedBy    *bus.UserKey      `json:"used_by,omitempty"`
	UsedAt    *time.Time        `json:"used_at,omitempty"`
}

func (i invite) info(rev uint64) bus.InviteInfo {
	rooms := i.Rooms
	if rooms == nil {
		rooms = []bus.InvitedRoom{}
	}
	return bus.InviteInfo{
		ID: i.ID, Status: i.Status, Role: i.Role, Handle: i.Handle, Rooms: rooms,
		ExpiresAt: i.ExpiresAt, Access: i.Access, Until: i.Until, CreatedAt: i.CreatedAt, CreatedBy: i.CreatedBy, UsedBy: i.UsedBy, Revision: rev,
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
	if i.V != 1 || err != nil {
		return bus.E(bus.Internal, "invite %s cannot be read: version %d: %w", i.ID, i.V, err)
	}
	return nil
}

// CreateInvite creates an invite that one new key may redeem once. Only the answer
// contains the token.
func (s *Store) CreateInvite(ctx context.Context, r bus.NewInvite) (bus.InviteCreated, error) {
	if err := r.Validate(); err != nil {
		return bus.InviteCreated{}, err
	}
	if err := (bus.UserPatch{Expires: true, ExpiresAt: r.Until}).Validate(s.hub.now()); err != nil {
		return bus.InviteCreated{}, err
	}
	if err := s.hub.current(ctx); err != nil {
		return bus.InviteCreated{}, err
	}
	a := s.begin()
	defer a.End()
	now := a.State()
	for _, room := range r.Rooms {
		if err := mustBeOpen(now, room.Room); err != nil {
			return bus.InviteCreated{}, err
		}
	}
	if r.Handle != "" {
		if err := bearable(now, a.caller, &naming{handle: r.Handle, invited: true}); err != nil {
			return bus.InviteCreated{}, err
		}
	}
	raw := make([]byte, 8+20)
	if _, err := rand.Read(raw); err != nil {
		return bus.InviteCreated{}, bus.E(bus.Internal, "randomness: %w", err)
	}
	token := inviteToken{id: hex.EncodeToString(raw[:8]), secret: secretText.EncodeToString(raw[8:])}
	i := invite{
		V: 1, ID: token.id, Secret: token.hash(), Status: bus.InviteOpen, Role: r.Role, Handle: r.Handle, Rooms: r.Rooms,
		ExpiresAt: a.stamp().Add(cmp.Or(r.TTL, bus.DefaultInvite)), Access: int64(r.Access / time.Second), CreatedBy: a.caller.Name,
		CreatedAt: access.MadeAt(now, a.caller.Key, ""),
	}
	if r.Until == nil && r.Access == 0 {
		r.Until = newcomerEnd(now, a.caller, r.Role, nil)
	}
	if r.Until != nil {
		until := r.Until.UTC().Truncate(time.Millisecond)
		if i.Until = &until; until.Before(i.ExpiresAt) {
			i.ExpiresAt = until
		}
	}
	if err := i.validate(); err != nil {
		return bus.InviteCreated{}, bus.E(bus.Invalid, "this invite is refused: %w", err)
	}
	newcomer := bus.User{Role: i.Role, ExpiresAt: i.Until}
	if i.Access != 0 {
		end := i.ExpiresAt.Add(time.Duration(i.Access) * time.Second)
		newcomer.ExpiresAt = &end
	}
	if err := access.MayDelegate(now, a.caller.Name, access.Delegation{Until: newcomer.ExpiresAt, Control: i.Role == bus.Admin}); err != nil {
		return bus.InviteCreated{}, err
	}
	rev, err := a.write(ctx, stream.Invites, i.ID, i, expectation{})
	if err == nil && i.Handle != "" {
		if err = a.reserveForInvites(ctx, i.Handle); err != nil { // somebody has just taken the handle
			_, _, _ = a.withdraw(ctx, i.ID) // nobody has the token
		}
	}
	return bus.InviteCreated{InviteInfo: i.info(rev), Token: token.String()}, err
}

// Invites returns all invites whose records still exist, newest first. Dead has the
// reason why an open one admits nobody.
func (s *Store) Invites(ctx context.Context) ([]bus.InviteInfo, error) { return s.hub.liveInvites(ctx) }

func (h *hub) liveInvites(ctx context.Context) ([]bus.InviteInfo, error) {
	out, err := h.invites(ctx)
	now := h.State()
	for n, i := range out {
		if i.Status != bus.InviteOpen {
			continue
		}
		if out[n].Dead = AdminGoneSince(now, i.CreatedBy, i.CreatedAt); out[n].Dead == "" && i.Handle != "" {
			if _, _, taken := now.UserByHandle(i.Handle); taken {
				out[n].Dead = fmt.Sprintf("somebody else is called %s", i.Handle)
			}
		}
	}
	return out, err
}

// invites reads all invites.
func (h *hub) invites(ctx context.Context) ([]bus.InviteInfo, error) {
	out := []bus.InviteInfo{}
	ctx, cancel := within(ctx)
	defer cancel()
	for m, err := range h.newest(ctx, stream.Invites) {
		if err != nil {
			return out, bus.E(bus.Unavailable, "read the invites: %w", err)
		}
		var i invite
		if json.Unmarshal(m.Data, &i) == nil && m.Subject == stream.Subject(stream.Invites, i.ID) && i.validate() == nil {
			out = append(out, i.info(m.Sequence))
		}
	}
	slices.SortFunc(out, func(a, b bus.InviteInfo) int {
		return cmp.Or(b.CreatedAt.Compare(a.CreatedAt), cmp.Compare(a.ID, b.ID))
	})
	return out, nil
}

// WithdrawInvite makes an invite invalid that is open, or whose newcomer never finished
// joining. already reports that it was withdrawn before.
func (s *Store) WithdrawInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	if !inviteID.MatchString(id) {
		return info, false, bus.E(bus.Invalid, "an invite id is 16 hex digits").WithHint("unibusctl invite list")
	}
	a := s.begin()
	defer a.End()
	return a.withdraw(ctx, id)
}

func (a *Attempt) withdraw(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error) {
	for {
		i, rev, err := a.readInvite(ctx, id)
		if err == nil && i.Status == bus.InviteUsed {
			err = a.current(ctx)
		}
		switch {
		case err != nil:
			return info, false, err
		case i.Status == bus.InviteUsed && !abandoned(a.State(), i):
			return info, false, bus.E(bus.Conflict, "invite %s was used by %s", id, i.UsedBy).WithHint("unibusctl user revoke %s", i.UsedBy)
		case i.Status == bus.InviteWithdrawn:
			return i.info(rev), true, nil
		}
		i.Status = bus.InviteWithdrawn
		rev, err = a.write(ctx, stream.Invites, id, i, expectation{revision: rev})
		if bus.CodeOf(err) == bus.Conflict {
			continue // somebody redeemed or withdrew it just now
		}
		return i.info(rev), false, err
	}
}

// abandoned reports whether somebody has begun to join with an invite, and has stopped
// before they were registered. A registration that is under way takes less than
// access.ProvenBy.
func abandoned(now access.State, i invite) bool {
	_, _, joined := now.User(*i.UsedBy)
	return !joined && i.UsedAt != nil && now.Now.Sub(*i.UsedAt) > access.ProvenBy
}

// notRedeemable returns the error for an invalid token. All of them get the same
// public answer, so guessing reveals nothing; why is for the log.
func notRedeemable(why string) *bus.Error {
	return bus.E(bus.Unauthenticated, "this invite cannot be redeemed: %s", why)
}

// CheckInvite returns nil if key may redeem the token now. Otherwise the error is
// Unauthenticated with a reason for the log, or Unavailable.
func (s *Store) CheckInvite(ctx context.Context, token string, key bus.UserKey) error {
	_, _, err := s.hub.redeemable(ctx, token, key)
	return err
}

func (h *hub) redeemable(ctx context.Context, token string, key bus.UserKey) (invite, uint64, error) {
	t, err := parseInviteToken(token)
	if err != nil {
		return invite{}, 0, err
	}
	i, rev, err := h.readInvite(ctx, t.id)
	if bus.CodeOf(err) == bus.NotFound {
		return invite{}, 0, notRedeemable("unknown")
	}
	if err != nil {
		return invite{}, 0, err
	}
	if subtle.ConstantTimeCompare([]byte(i.Secret), []byte(t.hash())) != 1 {
		return invite{}, 0, notRedeemable("secret")
	}
	switch {
	case i.Status == bus.InviteUsed && *i.UsedBy == key: // the key that began may finish, even after the expiry
	case i.Status != bus.InviteOpen:
		return invite{}, 0, notRedeemable(string(i.Status))
	case !h.now().Before(i.ExpiresAt):
		return invite{}, 0, notRedeemable("expired")
	}
	return i, rev, inviterStands(h.State(), i)
}

// inviterStands refuses an invite whose creator is no longer an active admin.
// Otherwise a revoked admin could still let people in.
func inviterStands(now access.State, i invite) error {
	if why := AdminGoneSince(now, i.CreatedBy, i.CreatedAt); why != "" {
		return notRedeemable(why)
	}
	return nil
}

// InviterGone returns why nobody can use the invites of their creator any more, or "".
func InviterGone(now access.State, createdBy string) string {
	k, err := bus.ParseUserKey(createdBy)
	if err != nil { // the holder of the ops seed made it on a node
		return ""
	}
	u, _, ok := now.User(k)
	if !ok {
		return "the record of who made it cannot be read"
	}
	return notInviting(u, now.Now)
}

// AdminGoneSince is InviterGone for something that an admin made at that time: it also has a reason
// if they are an admin again.
func AdminGoneSince(state access.State, createdBy string, since time.Time) string {
	k, err := bus.ParseUserKey(createdBy)
	if why := InviterGone(state, createdBy); why != "" || err != nil {
		return why
	}
	if held, why := access.HeldSince(state, k, access.Right{Admin: true}, since); !held {
		return fmt.Sprintf("%s, who made it, %s", state.NameOf(k), why)
	}
	return ""
}

// notInviting returns why the invites of a user admit nobody, or "" if they do: only an
// active admin may invite.
func notInviting(u bus.User, now time.Time) string {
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

// endInvites withdraws the open invites of a user who is about to become an active
// admin again. Otherwise invites that were dead would admit people again, and the ones
// to whom they were sent may not be welcome any more.
func (a *Attempt) endInvites(ctx context.Context, by bus.UserKey) error {
	all, err := a.invites(ctx)
	if err != nil {
		return err
	}
	for _, i := range all {
		if i.Status == bus.InviteWithdrawn || i.CreatedBy != by.NKey() || i.Status == bus.InviteOpen && !a.now().Before(i.ExpiresAt) {
			continue
		}
		if i.Status == bus.InviteUsed {
			if _, _, joined := a.State().User(*i.UsedBy); joined {
				continue
			}
		}
		if _, _, err := a.withdraw(ctx, i.ID); err != nil && bus.CodeOf(err) != bus.Conflict { // Conflict: somebody has joined with it
			return err
		}
	}
	return nil
}

// inviter returns the Caller on whose behalf an invite is redeemed: its creator. The
// creator must be an active admin until the last write, so the Store checks that
// before each write and holds the creator. A revoke of the creator therefore returns
// only when none of their invites can admit anybody any more.
func (s *Store) inviter(i invite) Caller {
	c := Caller{Name: i.CreatedBy, Key: s.caller.Key}
	if k, err := bus.ParseUserKey(i.CreatedBy); err == nil {
		c.Key = k
	}
	c.Check = func(now access.State) error {
		if err := inviterStands(now, i); err != nil || s.caller.Check == nil {
			return err
		}
		return s.caller.Check(now)
	}
	return c
}

// RedeemInvite registers key with the rights of the invite. It first binds the invite
// to this key, which grants nothing and excludes all other keys. Then it writes the
// user and the memberships, like AddUser and SetMember. After an interruption the
// same key finishes with the same call, even with another handle.
func (s *Store) RedeemInvite(ctx context.Context, token string, key bus.UserKey, handle bus.Handle) (Result, error) {
	if err := s.hub.current(ctx); err != nil {
		return Result{}, err
	}
	i, rev, err := s.hub.redeemable(ctx, token, key)
	if err != nil {
		return Result{}, err
	}
	a := s.begin()
	defer a.End()
	switch {
	case i.Handle != "" && handle != "" && handle != i.Handle:
		return Result{}, bus.E(bus.Conflict, "this invite is for the handle %s", i.Handle).WithHint("the same command without --handle")
	case i.Handle != "":
		if handle = i.Handle; i.Status == bus.InviteOpen { // an earlier release may have given the name away
			if err := bearable(a.State(), Caller{Name: i.CreatedBy}, &naming{handle: handle, key: key, invited: true}); err != nil {
				return Result{}, err
			}
		}
	case handle == "":
		return Result{}, bus.E(bus.Invalid, "this invite leaves the handle to you: choose one").WithHint("the same command with --handle NAME")
	default: // checked before the invite is bound; the rules for new users apply, even if an admin made the invite
		if err := cmp.Or(bus.MayBear(handle, false), a.mayChoose(ctx, handle, key)); err != nil {
			if e := new(bus.Error); bus.CodeOf(err) == bus.Conflict && errors.As(err, &e) {
				return Result{}, e.WithHint("the same command with another --handle")
			}
			return Result{}, err
		}
	}
	if i.Status == bus.InviteOpen {
		if err := unregistered(a.State(), key); err != nil {
			return Result{}, err
		}
		now := a.stamp()
		i.Status, i.UsedBy, i.UsedAt = bus.InviteUsed, &key, &now
		if _, err := a.write(ctx, stream.Invites, i.ID, i, expectation{revision: rev}); err != nil {
			if bus.CodeOf(err) == bus.Conflict {
				return Result{}, notRedeemable("somebody else was faster")
			}
			return Result{}, err
		}
	}
	a.End()
	s = s.As(s.inviter(i)) // from here on the Store checks the inviter
	res, err := s.enrol(ctx, i, key, handle)
	if err != nil {
		return res, err
	}
	for _, r := range i.Rooms {
		// Skip a room in which the user has been already. A repeated call must not
		// undo a removal or a departure.
		if _, _, ok := s.hub.State().Membership(r.Room, key); ok {
			continue
		}
		_, err := s.SetMember(ctx, r.Room, key, r.Role)
		if code := bus.CodeOf(err); code == bus.Conflict || code == bus.NotFound { // the room was archived meanwhile
			s.hub.log.Warn("an invite led into a room that is closed", "invite", i.ID, "room", r.Room, "err", err)
			continue
		}
		if err != nil {
			return res, err
		}
	}
	return res, nil
}

// enrol registers the new user, or proves again that the user is registered.
func (s *Store) enrol(ctx context.Context, i invite, key bus.UserKey, handle bus.Handle) (Result, error) {
	u, _, known := s.hub.State().User(key)
	if !known {
		return s.addUser(ctx, key, handle, i.Handle == handle, i.Role, func(now time.Time) *time.Time {
			if i.Access == 0 {
				return i.Until
			}
			end := now.Add(time.Duration(i.Access) * time.Second)
			return &end
		})
	}
	if u.Status != bus.Active {
		return Result{}, notRedeemable("the user is " + string(u.Status))
	}
	return s.alter(ctx, key, "registered", func(access.State, *bus.User) (bool, error) { return false, nil })
}

var inviteID = regexp.MustCompile(`^[0-9a-f]{16}$`)

func (h *hub) readInvite(ctx context.Context, id string) (invite, uint64, error) {
	m, err := h.Last(ctx, stream.Invites, id)
	if err != nil {
		return invite{}, 0, bus.E(bus.Unavailable, "no quorum: read of invite %s: %w", id, err)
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

// inviteToken is the token of an invite: ubi_<id>_<secret>. The secret has 160 random
// bits.
type inviteToken struct{ id, secret string }

var (
	secretText = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)
	tokenForm  = regexp.MustCompile(`^ubi_([0-9a-f]{16})_([a-z2-7]{32})$`)
)

func parseInviteToken(s string) (inviteToken, error) {
	m := tokenForm.FindStringSubmatch(s)
	if m == nil {
		return inviteToken{}, notRedeemable("not a token")
	}
	return inviteToken{m[1], m[2]}, nil
}

func (t inviteToken) String() string { return "ubi_" + t.id + "_" + t.secret }

func (t inviteToken) hash() string {
	h := sha256.Sum256([]byte(strings.Join([]string{"unibus/v1/invite", t.id, t.secret}, "\x00")))
	return fmt.Sprintf("%x", h)
}
