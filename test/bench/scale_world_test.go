package bench

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// This file builds the clusters of BenchmarkScale.

// The operations ask about the account shop, which is the same at every size, and about one of its users.
const (
	shopUsers   = 50
	shopStreams = 3
	shopUser    = "u00002"
)

// clusterSize is the number of users, accounts and streams in a cluster. Each user has a grant, a token and an audit
// entry. What doesn't belong to shop is spread evenly over the other accounts.
type clusterSize struct{ users, accounts, streams int }

func (s clusterSize) String() string {
	return fmt.Sprintf("%d users, %d accounts, %d streams", s.users, s.accounts, s.streams)
}

func (s clusterSize) isValid() bool {
	if s.accounts == 1 {
		return s.users == shopUsers && s.streams > 0
	}
	return s.accounts > 1 && s.users >= shopUsers+s.accounts-1 && s.streams > 0
}

// accountOf returns the account of the i-th user or stream, where the first inShop belong to shop.
func (s clusterSize) accountOf(i, inShop int) bus.AppAccount {
	if i < inShop || s.accounts == 1 {
		return "shop"
	}
	return teamAccount(1 + i%(s.accounts-1))
}

func teamAccount(n int) bus.AppAccount { return bus.AppAccount(fmt.Sprint("team", n)) }

// scaleWorld is a cluster of a given size, with the durable room ops.
type scaleWorld struct {
	*world
	dir              string                    // the working directory of commands
	owner            *team.Person              // owns shop; in olderRelease, only has full access
	admin, lead      *sdk.Client               // act as Admin and as owner
	ownerSeed        string                    // a file with owner's key
	keys             []bus.UserKey             // of the users that fill the cluster
	secrets          map[bus.AppAccount]string // a login token for each account
	shopTokenIDs     []string
	created          map[string]string // the IDs of what operations have created, by a name of their choice
	adminUI, ownerUI *webUI
}

func newScaleWorld(t testing.TB, bin string, size clusterSize) *scaleWorld {
	limits := fmt.Sprintf(" disk=64MB memory=1MB streams=%d", shopStreams+size.streams)
	accounts := []string{"shop" + limits}
	for n := 1; n < size.accounts; n++ {
		accounts = append(accounts, string(teamAccount(n))+limits)
	}
	w := &scaleWorld{
		world: newWorld(t, cluster.Options{Bin: bin, Accounts: accounts}), dir: t.TempDir(),
		secrets: map[bus.AppAccount]string{}, created: map[string]string{},
	}

	w.WriteAdminSeed(w.Admin)
	w.owner = w.AddUser("lead")
	w.ownerSeed = w.owner.SeedFile(t)
	w.admin, w.lead = w.SDK(t, w.Admin), w.SDK(t, w.owner)
	w.AddRoom("ops", w.Admin, bus.RoomOptions{Durable: true})
	rights := bus.AccountRights{Mode: bus.AccountFull, Owner: bin == ""}
	_, err := w.admin.GrantAccount(t.Context(), "shop", "lead", bus.GrantChange{Rights: &rights})
	team.NoError(t, err)

	w.seedServices(size)
	w.seedAuditLog()
	w.seedStreams(size)
	return w
}

// seedServices stores machine users with a grant and a token each, and returns when every service knows them.
func (w *scaleWorld) seedServices(size clusterSize) {
	now := time.Now().UTC().Truncate(time.Millisecond)
	w.BulkLoad(func(put team.Put) {
		for i := range size.users {
			account := size.accountOf(i, shopUsers)
			secret, token := record.GenerateLoginToken()
			token.Account, token.CreatedAt, token.CreatedBy = account, now, record.DirectActor
			grant := record.AccountGrant{Account: account, Mode: bus.AccountFull, GrantedAt: now, GrantedBy: record.DirectActor}
			u := record.User{
				V: record.UserVersion, Key: record.RandomPublicKey(), Handle: bus.Handle(fmt.Sprintf("u%05d", i)),
				Role: bus.Member, Status: bus.Active, Machine: true, CreatedAt: now,
			}.WithAccountGrants([]record.AccountGrant{grant}).WithLoginTokens([]record.LoginToken{token})
			put(stream.Users, u.Key.Hex(), u)

			w.keys = append(w.keys, u.Key)
			w.secrets[account] = secret
			if account == "shop" {
				w.shopTokenIDs = append(w.shopTokenIDs, token.ID)
			}
		}
	})

	// The stream is ordered, so a service that acknowledges this change has applied all records before it.
	w.RetryChange("load the users", func(ctx context.Context) (change.Result, error) {
		return w.Store.SetMember(ctx, "ops", w.owner.Key(), bus.Writer)
	})
}

// seedAuditLog writes an entry about each user.
func (w *scaleWorld) seedAuditLog() {
	const writers = 128 // entries that arrive together share a block
	ctx, cancel := context.WithCancel(w.T.Context())
	var running, writing sync.WaitGroup
	defer running.Wait()
	defer cancel()
	log := audit.NewWriter(audit.Config{Conn: w.Ops(), Instance: "unibusctl-direct", Log: slog.New(slog.DiscardHandler), Now: time.Now})
	running.Go(func() { log.Run(ctx) })

	for first := range writers {
		writing.Go(func() {
			for i := first; i < len(w.keys); i += writers {
				entry := bus.AuditEntry{
					At: time.Now(), Kind: bus.AuditOutcome, Action: audit.UserAdd, Actor: record.DirectActor, User: w.keys[i].NKey(), Result: "ok",
				}
				if err := log.Record(ctx, entry); err != nil {
					w.T.Errorf("fill the audit log: %v", err)
					return
				}
			}
		})
	}
	writing.Wait()
}

// seedStreams creates the streams S0, S1 and so on, each with a consumer. It leaves a client connected to each account
// that has one.
func (w *scaleWorld) seedStreams(size clusterSize) {
	clients := map[bus.AppAccount]jetstream.JetStream{}
	for i := range size.streams {
		account := size.accountOf(i, shopStreams)
		if clients[account] == nil {
			clients[account] = w.connectTo(account)
		}

		config := jetstream.StreamConfig{Name: fmt.Sprint("S", i), Subjects: []string{fmt.Sprintf("s%d.>", i)}, Replicas: 3}
		cluster.WaitFor(w.T, time.Minute, "stream "+config.Name, func() error {
			s, err := clients[account].CreateOrUpdateStream(w.T.Context(), config)
			if err != nil {
				return err
			}
			_, err = s.CreateOrUpdateConsumer(w.T.Context(), jetstream.ConsumerConfig{Durable: "worker"})
			return err
		})
	}
}

func (w *scaleWorld) connectTo(account bus.AppAccount) jetstream.JetStream {
	var nc *nats.Conn
	cluster.WaitFor(w.T, time.Minute, "a login to "+string(account), func() (err error) {
		nc, err = w.Dial(1, nats.Token(w.secrets[account]))
		return err
	})
	w.T.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	team.NoError(w.T, err)
	return js
}
