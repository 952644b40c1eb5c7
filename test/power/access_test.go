package power

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/team"
)

const membersRoom = "members"

// accessChanges takes users through their lives: each is added, becomes a writer, is removed from the room, and is revoked.
type accessChanges struct {
	w           *world
	users       []*user
	lastRevoked atomic.Pointer[team.Person]
}

type user struct {
	*team.Person
	stage stage
}

type stage int

const (
	added stage = iota
	joined
	removed
	revoked
)

func (w *world) newAccessChanges() *accessChanges {
	w.addRoom(membersRoom, bus.RoomOptions{})
	return &accessChanges{w: w}
}

func (a *accessChanges) step(ctx context.Context, random *rand.Rand) error {
	active := slices.DeleteFunc(slices.Clone(a.users), func(u *user) bool { return u.stage == revoked })
	if len(active) <= random.IntN(3) {
		return a.add(ctx)
	}
	u := active[random.IntN(len(active))]
	u.stage++
	err := confirm(ctx, func(ctx context.Context) error {
		switch u.stage {
		case joined:
			return errorOf(a.w.api.SetMember(ctx, membersRoom, u.Name, bus.Writer))
		case removed:
			return errorOf(a.w.api.RemoveMember(ctx, membersRoom, u.Name))
		}
		return errorOf(a.w.api.RevokeUser(ctx, u.Name, false))
	})
	if err == nil && u.stage == revoked {
		a.lastRevoked.Store(u.Person)
	}
	return err
}

func (a *accessChanges) add(ctx context.Context) error {
	pair, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		return err
	}
	p, err := team.PersonFromKeyPair(fmt.Sprint("user", len(a.users)), pair)
	if err != nil {
		return err
	}
	a.users = append(a.users, &user{Person: p})
	return confirm(ctx, func(ctx context.Context) error {
		_, err := a.w.api.AddUser(ctx, p.Key(), bus.Handle(p.Name), bus.Member)
		if bus.CodeOf(err) == bus.Conflict && errorOf(a.w.api.User(ctx, p.Name)) == nil {
			return nil // an earlier attempt has added them
		}
		return err
	})
}

// tryRevoked returns an error if a node admits the user who was revoked last. It may be called beside step.
func (a *accessChanges) tryRevoked() error {
	p := a.lastRevoked.Load()
	if p == nil {
		return nil
	}
	if results := a.w.TryLoginOnAllNodes(p); slices.Contains(results[:], team.LoginAccepted) {
		return fmt.Errorf("%s was revoked, and the nodes answer %v", p.Name, results)
	}
	return nil
}

func (a *accessChanges) verify(ctx context.Context) error {
	for _, i := range a.w.Nodes() { // each node answers from its own copy of the records
		api, err := sdk.New(sdk.Config{URLs: []string{a.w.APIURL(i)}, TLS: a.w.TLSConfig, Identity: a.w.Admin})
		if err != nil {
			return err
		}
		err = a.compare(ctx, api)
		if api.Close(); err != nil {
			return fmt.Errorf("%s: %w", a.w.Node(i), err)
		}
	}
	return a.tryRevoked()
}

func (a *accessChanges) compare(ctx context.Context, api *sdk.Client) error {
	users, usersErr := api.AllUsers(ctx, bus.UserQuery{})
	members, membersErr := api.Members(ctx, membersRoom, false)
	if err := errors.Join(usersErr, membersErr); err != nil {
		return err
	}
	for _, u := range a.users {
		isActive := slices.ContainsFunc(users, func(got bus.UserInfo) bool { return got.SignPub == u.Key() && got.Status == bus.Active })
		isMember := slices.ContainsFunc(members, func(got bus.MemberInfo) bool { return got.SignPub == u.Key() })
		if isActive != (u.stage != revoked) || isMember != (u.stage == joined) {
			return fmt.Errorf("%s was %s; active: %t, member: %t", u.Name, [...]string{"added", "joined", "removed", "revoked"}[u.stage], isActive, isMember)
		}
	}
	return nil
}
