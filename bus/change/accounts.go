package change

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// This file writes what company accounts cause. package access decides it.
//
// The record of the provider has a key beside those of the users. So every write of a user
// expects that it has not changed, and its proof waits for every decision in flight. When a
// changed record is proven, nobody is let in on the old one any more.

const (
	// settledAtOnce is the largest number of users whose access is compared with a changed
	// record at a time.
	settledAtOnce = 8
	// ssoLevel is the first level with company accounts.
	ssoLevel = 7
)

// accounts makes changes in the name of a service: the members' part of a bucket may be full,
// and access must be prolonged all the same.
type accounts struct{ store *Store }

func accountsOf(s *Store) accounts {
	return accounts{s.As(Caller{Name: bus.BySSO, Check: func(access.State) error { return nil }})} // the lease must run
}

// SignIn lets a person in whom the company's provider vouches for, or prolongs their access.
// handle may be empty. replace ends the key that they have on another machine.
//
// Rights that the groups do not give any more go first. Then follows the record of the user,
// and then new rights. After an interruption the same token continues.
func SignIn(ctx context.Context, s *Store, t access.Token, k bus.UserKey, handle bus.Handle, replace bool) (Result, error) {
	a := accountsOf(s)
	s = a.store
	if err := s.hub.current(ctx); err != nil {
		return Result{}, err
	}
	in, err := access.Admit(s.hub.State(), t, k, replace)
	ended := in.Replaces
	if err == nil && in.Replaces != (bus.UserKey{}) {
		if _, err := s.RotateUser(ctx, in.Replaces, k); err != nil {
			return Result{}, err
		}
		in, err = access.Admit(s.hub.State(), t, k, false)
	}
	if err != nil {
		return Result{}, err
	}
	if in.New {
		return a.newcomer(ctx, t, k, cmp.Or(handle, bus.HandleFrom(t.Name)))
	}
	// Whether a token without the claim takes rooms away depends on the other users. Only the write of the record
	// decides that one at a time, so here it comes first.
	if t.Groups != nil {
		if err := a.settleRooms(ctx, k, in.User.Account, true); err != nil {
			return Result{}, err
		}
	}
	var lacks error
	regrouped := false
	res, err := s.alter(ctx, k, "signed_in", func(now access.State, u *bus.User) (bool, error) {
		is, err := access.Admit(now, t, k, false)
		if err == nil && (is.New || is.Replaces != (bus.UserKey{})) {
			err = changeable(*u)
		}
		if err != nil {
			return false, err
		}
		changed := !reflect.DeepEqual(*u, is.User)
		regrouped = regrouped || u.Account == nil || !slices.Equal(u.Account.Groups, is.User.Account.Groups)
		*u, lacks = is.User, is.Lacks
		return changed, nil
	})
	if err == nil && regrouped { // an older token may have opened a room a moment ago
		err = s.hub.barrier(ctx)
	}
	if err == nil {
		err = a.settleRooms(ctx, k, nil, true)
	}
	res.Ended = ended
	if err = cmp.Or(err, lacks); err != nil {
		return res, err
	}
	return res, a.settleRooms(ctx, k, nil, false)
}

// newcomer registers a key.
func (c accounts) newcomer(ctx context.Context, t access.Token, k bus.UserKey, handle bus.Handle) (Result, error) {
	if handle == "" {
		return Result{}, bus.E(bus.Invalid, "your account has no name that can be a handle: choose one").WithHint("unibusctl join ... --handle NAME")
	}
	a := c.store.begin()
	taken := cmp.Or(bus.MayBear(handle, false), a.mayChoose(ctx, handle, k)) // the rules for people
	a.End()
	if bus.CodeOf(taken) == bus.Conflict {
		e := bus.E(bus.Conflict, "handle %s is taken", handle).WithHint("unibusctl join ... --handle %s-b", handle[:min(len(handle), 30)])
		e.Err = taken
		return Result{}, e
	}
	if taken != nil {
		return Result{}, taken
	}
	res, err := c.store.register(ctx, func(a *Attempt) (bus.User, error) {
		in, err := access.Admit(a.State(), t, k, false)
		u := a.newUser(k, handle, bus.Member)
		u.Account, u.ExpiresAt = in.User.Account, in.User.ExpiresAt
		return u, err
	}, k, handle, false)
	if err != nil {
		return res, err
	}
	res.What = fmt.Sprintf("registered %s as %s, %s", k, handle, bus.Member)
	return res, c.settleRooms(ctx, k, nil, false)
}

// settleRooms changes the memberships that the groups of an account have made, and makes new
// ones. takes selects those that lose a right. will is the account as it will be; nil: as it
// is. Each removal closes connections, which takes time, so all are made side by side.
func (c accounts) settleRooms(ctx context.Context, k bus.UserKey, will *bus.Account, takes bool) error {
	now := c.store.hub.State()
	rooms := access.GroupRooms(now, withAccount(now, k, will), takes)
	failed := make([]error, len(rooms))
	var all sync.WaitGroup
	for i, m := range rooms {
		all.Go(func() { failed[i] = c.settleRoom(ctx, k, will, m.Room, takes) })
	}
	all.Wait()
	return cmp.Or(failed...)
}

func withAccount(now access.State, k bus.UserKey, will *bus.Account) bus.User {
	u, _, _ := now.User(k)
	if will != nil {
		u.Account = will
	}
	return u
}

func (c accounts) settleRoom(ctx context.Context, k bus.UserKey, will *bus.Account, id bus.RoomID, takes bool) error {
	_, err := c.store.retried(ctx, access.MemberKey(id, k), func(a *Attempt) (Result, error) {
		_, want := a.memberships(ctx, id, k)
		release := a.view.Hold(k) // a newer token, which takes the group away, waits for this decision
		defer release()
		now := a.State()
		u := withAccount(now, k, will)
		_, decided := access.SSO(now)
		a.caller.Check = func(now access.State) error {
			if _, is := access.SSO(now); is != decided {
				return bus.E(bus.Conflict, "the provider of accounts was changed at the same moment")
			}
			return nil
		}
		due := access.GroupRooms(now, u, takes)
		i := slices.IndexFunc(due, func(m bus.Membership) bool { return m.Room == id })
		if i < 0 {
			return Result{}, nil
		}
		if m, _, _ := now.Membership(id, k); m.Status != bus.Present {
			if err := roomForOneMore(now, k); err != nil {
				a.log.Warn("the groups of an account open too many rooms", "user", u.Handle, "room", id, "err", err)
				return Result{}, nil
			}
		}
		res, err := a.putMembership(ctx, due[i], want, release)
		if !takes {
			return res, err
		}
		return a.swept(ctx, res, err, k)
	})
	return err
}

// SetSSO changes the record of the provider, and returns when it has acted on everybody who
// has an account. After an interruption the same call continues.
func SetSSO(ctx context.Context, s *Store, to bus.SSOSettings) (Result, error) {
	if err := to.Validate(); err != nil {
		return Result{}, err
	}
	if to.Groups == nil {
		to.Groups = []bus.SSOGroup{}
	}
	res, err := s.retried(ctx, access.SSOKey, func(a *Attempt) (Result, error) {
		now, want := a.users(ctx)
		if now.Level < ssoLevel {
			return Result{}, bus.E(bus.Conflict, "a service of an earlier release may run, and would not know company accounts").WithHint("unibusctl cluster rollout finish")
		}
		if len(now.Users()) == 0 { // the first admin must find no record
			return Result{}, bus.E(bus.Conflict, "this cluster has no admin yet").WithHint("unibusctl --direct bootstrap --handle NAME --sign-pub KEY")
		}
		for _, g := range to.Groups {
			for _, r := range g.Rooms {
				if room, _, _ := now.Room(r.Room); room.Encrypted {
					return Result{}, bus.E(bus.Conflict, "room %s is encrypted: its owners admit people, and no group does", r.Room)
				}
				if err := mustBeOpen(now, r.Room); err != nil {
					return Result{}, err
				}
			}
		}
		was, _ := access.SSO(now)
		to := withPrevious(to, was.SSOSettings)
		if to.Previous != nil {
			if err := requireLevel(now, stream.Level8, "a list of previous providers needs"); err != nil {
				return Result{}, err
			}
		}
		if err := access.MayChangeProvider(now, to); err != nil {
			return Result{}, err
		}
		is := bus.SSO{V: bus.SSOVersion, SSOSettings: to, ChangedAt: a.stamp(), ChangedBy: a.caller.Name}
		already := reflect.DeepEqual(was.SSOSettings, to)
		if !already && to.Issuer != "" { // the provider lets people in without an end
			if err := access.MayDelegate(now, a.caller.Name, access.Delegation{}); err != nil {
				return Result{}, err
			}
		}
		if already && was.V != 0 {
			is = was
		}
		res, err := a.change(ctx, access.SSOKey, is, want)
		res.Already, res.What = already, "changed the provider of accounts"
		if already {
			res.What = "already_so: the provider of accounts"
		}
		return res, raced(err)
	})
	if err != nil {
		return res, err
	}
	if err := s.hub.barrier(ctx); err != nil { // a sign-in on the old record may have been written a moment ago
		return res, halfway(err)
	}
	return res, halfway(accountsOf(s).settleAll(ctx))
}

// withPrevious returns new settings with the list of previous providers as it is stored. A program that does not know
// the list must not lose it.
func withPrevious(to, was bus.SSOSettings) bus.SSOSettings {
	if to.Previous == nil && to.Issuer == was.Issuer && to.Client == was.Client {
		to.Previous = was.Previous
	}
	if len(to.Previous) == 0 || to.Issuer == "" {
		to.Previous = nil
	}
	return to
}

// halfway returns the error for a record that has not acted on everybody yet.
func halfway(err error) error {
	if err == nil {
		return nil
	}
	return bus.E(bus.Unavailable, "the provider of accounts is changed, and not everybody's access is yet: %w", err).WithHint("repeat the command")
}

// settleAll brings the access of everybody with an account into line with the record.
func (c accounts) settleAll(ctx context.Context) error {
	users := make(chan bus.User)
	var mu sync.Mutex
	var failed error
	var all sync.WaitGroup
	for range settledAtOnce {
		all.Go(func() {
			for u := range users {
				if err := c.settle(ctx, u); err != nil {
					mu.Lock()
					failed = cmp.Or(failed, err)
					mu.Unlock()
				}
			}
		})
	}
	for _, u := range c.store.hub.State().Users() {
		if u.Account != nil && u.RotatedTo == nil {
			users <- u.User
		}
	}
	close(users)
	all.Wait()
	return failed
}

func (c accounts) settle(ctx context.Context, u bus.User) error {
	// A revoked user loses rooms too, because an admin can give them a new key.
	if err := c.settleRooms(ctx, u.Key, nil, true); err != nil || u.Status == bus.Revoked {
		return err
	}
	if is := access.Settled(c.store.hub.State(), u); !sameTime(is.ExpiresAt, u.ExpiresAt) {
		_, err := c.store.alter(ctx, u.Key, "settled", func(now access.State, u *bus.User) (bool, error) {
			is := access.Settled(now, *u)
			changed := !sameTime(is.ExpiresAt, u.ExpiresAt)
			*u = is
			return changed, nil
		})
		if err != nil {
			return err
		}
	}
	return c.settleRooms(ctx, u.Key, nil, false)
}
