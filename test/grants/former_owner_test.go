package grants

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A demotion closes no connection, and shows what the former owner can still use. The other owners and the admins see that
// until they have replaced it.
func TestFormerOwnersSecrets(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.GrantWorld{T: t, World: team.Start(t, cluster.Options{Accounts: []string{"shop", "stats"}})}
	ctx, admin := t.Context(), w.SDK(t, w.Admin)
	full := bus.GrantChange{Rights: &bus.AccountRights{Mode: bus.AccountFull}}
	addOwner := func(name string, account bus.AppAccount) *team.Person {
		p := w.RegisterViaAPI(t, name, bus.Member)
		_, err := admin.GrantAccount(ctx, account, name, bus.GrantChange{Rights: new(bus.OwnerRights())})
		team.NoError(t, err)
		return p
	}
	olga, otto, stan := addOwner("olga", "shop"), addOwner("otto", "shop"), addOwner("stan", "stats")

	asOlga := w.SDK(t, olga)
	_, err := asOlga.CreateService(ctx, "shop", "shop-web", full)
	team.NoError(t, err)
	token, err := asOlga.CreateLoginToken(ctx, "shop-web", bus.NewLoginToken{Account: "shop"})
	team.NoError(t, err)
	ownToken, err := asOlga.CreateLoginToken(ctx, "olga", bus.NewLoginToken{Account: "shop"})
	team.NoError(t, err)
	invite := func(name bus.Handle) bus.InviteCreated {
		created, err := asOlga.CreateInvite(ctx, bus.NewInvite{
			Role: bus.Member, Handle: name, Accounts: []bus.AccountAccess{{Account: "shop", Mode: bus.AccountFull}},
		})
		team.NoError(t, err)
		return created
	}
	_, err = w.SDK(t, team.NewPerson(t, "shop-carol")).Enroll(ctx, invite("shop-carol").Token, "")
	team.NoError(t, err)
	unused := invite("shop-dan")
	nc := connectWith(w, nats.Token(ownToken.Token))

	demotion, err := admin.GrantAccount(ctx, "shop", "olga", full)
	team.NoError(t, err)
	left, ended := demotion.Consequences.Left, demotion.Consequences.Ended
	if len(left.Tokens) != 1 || left.Tokens[0].ID != token.ID || fmt.Sprint(left.UnmarkedUsers) != "[shop-carol]" ||
		len(ended.Invites) != 1 || ended.Invites[0].ID != unused.ID {
		t.Errorf("the demotion leaves %+v, and ends %+v", left, ended)
	}
	if err := nc.Flush(); err != nil || demotion.Closed != 0 {
		t.Errorf("the demotion closed %d connections: %v", demotion.Closed, err)
	}

	known := fmt.Sprintf("olga is no longer an owner of account shop, and may still be able to use token %s of shop-web, "+
		"the key of shop-carol (whom they invited).", token.ID)
	for p, want := range map[*team.Person]string{w.Admin: known, otto: known, olga: "", stan: ""} {
		wantFormerOwners(w, p, want)
	}

	asOtto := w.SDK(t, otto)
	_, err = asOtto.RotateLoginToken(ctx, token.ID, bus.TokenRotation{Overlap: new(time.Duration(0))})
	team.NoError(t, err)
	_, err = asOtto.RevokeAccount(ctx, "shop", "shop-carol")
	team.NoError(t, err)
	wantFormerOwners(w, otto, "")
}

// wantFormerOwners waits until p's list of problems says exactly want about former owners.
func wantFormerOwners(w team.GrantWorld, p *team.Person, want string) {
	w.T.Helper()
	cluster.WaitFor(w.T, time.Minute, "the former owners that "+p.Name+" sees", func() error {
		attention, err := w.SDK(w.T, p).Attention(w.T.Context())
		if err != nil {
			return err
		}

		var got []string
		for _, item := range attention.Items {
			if item.Kind == bus.AttentionFormerOwner {
				got = append(got, item.What)
			}
		}
		if strings.Join(got, " ") != want {
			return fmt.Errorf("it has %q, want %q", got, want)
		}
		return nil
	})
}
