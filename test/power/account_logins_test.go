package power

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/team"
	"unibus.internal/test/wire"
)

// appLogins changes who may connect to the account shop. Each step replaces the login token of one user, and moves a grant between
// two others.
type appLogins struct {
	w      *world
	holder *team.Person
	api    *sdk.Client // of the holder

	token, revokedToken  bus.LoginTokenCreated
	granted, revokedUser *team.Person
}

func (w *world) newLogins(name string) *appLogins {
	w.t.Helper()
	l := &appLogins{w: w, holder: w.AddUser(name + "-holder"), granted: w.AddUser(name + "-a"), revokedUser: w.AddUser(name + "-b")}
	l.api = w.SDK(w.t, l.holder)
	check(w.t, errors.Join(w.grant(w.timeout(), shop, l.holder), w.grant(w.timeout(), shop, l.granted)))
	check(w.t, errors.Join(l.createToken(w.timeout()), l.step(w.timeout(), nil)))
	return l
}

func (w *world) grant(ctx context.Context, account bus.AppAccount, p *team.Person) error {
	return confirm(ctx, func(ctx context.Context) error {
		return errorOf(w.api.GrantAccount(ctx, account, p.Name, bus.GrantChange{}))
	})
}

func (l *appLogins) createToken(ctx context.Context) error {
	return confirm(ctx, func(ctx context.Context) (err error) {
		l.token, err = l.api.CreateLoginToken(ctx, l.holder.Name, bus.NewLoginToken{Account: shop, TTL: time.Hour})
		return err
	})
}

func (l *appLogins) step(ctx context.Context, _ *rand.Rand) error {
	l.granted, l.revokedUser = l.revokedUser, l.granted
	l.revokedToken = l.token
	return errors.Join(
		l.w.grant(ctx, shop, l.granted),
		l.createToken(ctx),
		confirm(ctx, func(ctx context.Context) error { return errorOf(l.w.api.RevokeAccount(ctx, shop, l.revokedUser.Name)) }),
		confirm(ctx, func(ctx context.Context) error { return errorOf(l.api.RevokeLoginToken(ctx, l.revokedToken.ID)) }),
	)
}

// tryLogin connects once to a node, with the key of p, or without one if p is nil.
func (l *appLogins) tryLogin(node int, p *team.Person, token string) error {
	c, err := l.w.DialRaw(node, 3*time.Second)
	if err != nil {
		return err
	}
	defer c.Close()
	fields := map[string]any{}
	if p != nil {
		fields = wire.AuthFields(p.Pair, c.Info.Nonce)
	}
	fields["auth_token"] = token
	return c.Connect(fields)
}

// tryRevoked returns an error if a node admits the token or the user that was revoked last.
func (l *appLogins) tryRevoked() error {
	results := make(chan error)
	try := func(node int, p *team.Person, token, what string) {
		if l.tryLogin(node, p, token) == nil {
			results <- fmt.Errorf("%s admits %s", l.w.Node(node), what)
		} else {
			results <- nil
		}
	}
	for _, i := range l.w.Nodes() { // all at once, because a node that starts lets a login wait
		go try(i, nil, l.revokedToken.Token, "a revoked token")
		go try(i, l.revokedUser, "APP_"+shop, "a user whose grant was revoked")
	}
	var err error
	for range 2 * len(l.w.Nodes()) {
		err = errors.Join(err, <-results)
	}
	return err
}

func (l *appLogins) verify(context.Context) error {
	for _, i := range l.w.Nodes() {
		if err := l.tryLogin(i, nil, l.token.Token); err != nil {
			return fmt.Errorf("the new token, on %s: %w", l.w.Node(i), err)
		}
		if err := l.tryLogin(i, l.granted, "APP_"+shop); err != nil {
			return fmt.Errorf("the new grant, on %s: %w", l.w.Node(i), err)
		}
	}
	if err := l.tryRevoked(); err != nil {
		return brokenPromise{err}
	}
	return nil
}
