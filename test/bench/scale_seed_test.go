package bench

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// This file fills the clusters of BenchmarkScale. For speed, it stores the records directly.

// seededUser is a user who only fills the cluster.
type seededUser struct {
	record.User
	account bus.AppAccount // of their first grant and token
	secret  string         // of their first token
}

// addLogin gives u a grant for account, and a token whose secret it returns.
func (u *seededUser) addLogin(account bus.AppAccount, rights bus.AccountRights, creator string, expiresAt *time.Time) (secret string) {
	grants := u.AccountGrants()
	if _, isGranted := u.GrantFor(account, u.CreatedAt); !isGranted {
		grants = append(grants, record.AccountGrant{Account: account, AccountRights: rights, GrantedAt: u.CreatedAt, GrantedBy: creator})
	}
	secret, token := record.GenerateLoginToken()
	token.Account, token.CreatedAt = account, u.CreatedAt
	token.CreatedBy, token.ExpiresAt = creator, expiresAt
	u.User = u.WithAccountGrants(grants).WithLoginTokens(append(u.LoginTokens(), token))
	return secret
}

// seedUsers stores machine users, to whom the admin has given a grant and a token each. It returns when every service
// knows them.
func (w *scaleWorld) seedUsers() []seededUser {
	now := time.Now().UTC().Truncate(time.Millisecond)
	users := make([]seededUser, w.size.users)
	w.BulkLoad(func(put team.Put) {
		for i := range users {
			u := &users[i]
			u.User = record.User{
				V: record.UserVersion, Key: record.RandomPublicKey(), Handle: seededName(i),
				Role: bus.Member, Status: bus.Active, Machine: true, CreatedAt: now, CreatedBy: w.Admin.Key().NKey(),
			}
			u.account = w.size.accountOf(i, shopUsers)
			u.secret = u.addLogin(u.account, bus.AccountRights{Mode: bus.AccountFull}, u.CreatedBy, nil)
			if w.size.isUneven && i >= shopUsers {
				w.seedUnevenUser(put, users[:i+1])
			}
			team.NoError(w.T, u.Validate())
			put(stream.Handles, string(u.Handle), change.Reservation{V: 1, User: u.Key.Hex(), Handle: u.Handle})
			put(stream.Users, u.Key.Hex(), u.User)
		}
	})

	// The stream is ordered, so a service that acknowledges this change has applied all records before it.
	w.RetryChange("load the users", func(ctx context.Context) (change.Result, error) {
		return w.Store.SetMember(ctx, "ops", w.actors["bob"].Key(), bus.Writer)
	})
	return users
}

// seedUnevenUser makes the last of users resemble one in an old cluster. They get three more tokens that expire, and up to
// two restricted grants. Half are people, a quarter are revoked, and some have created other users' tokens. Each is in two
// rooms: one with everybody else, and one with ten users.
func (w *scaleWorld) seedUnevenUser(put team.Put, users []seededUser) {
	const roomSize = 10
	i := len(users) - 1
	u := &users[i]
	u.Machine = i%13 < 7 // the divisors are primes, so that every account gets each kind of user

	creator := u.Key.NKey()
	if u.Machine {
		creator = users[i-i%roomSize].Key.NKey()
	}
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{fmt.Sprintf("s%d.>", i)}}}
	for _, account := range []bus.AppAccount{u.account, w.size.team(i), w.size.team(i + 1)} {
		u.addLogin(account, rights, creator, new(u.CreatedAt.AddDate(0, 0, 3+i%90)))
	}
	if i%7 < 2 {
		u.Status, u.RevokedAt = bus.Revoked, &u.CreatedAt
	}

	for room, isNew := range map[bus.RoomID]bool{"everybody": i == shopUsers, bus.RoomID(fmt.Sprint("r", i/roomSize)): i%roomSize == 0} {
		membership := record.Membership{
			V: record.MembershipVersion, Room: room, User: u.Key, Role: bus.Writer, Status: bus.Present, AddedAt: u.CreatedAt,
		}
		if isNew {
			put(stream.Rooms, string(room), bus.Room{V: bus.RoomVersion, ID: room, Status: bus.RoomActive, Creator: u.Key, CreatedAt: u.CreatedAt})
			membership.Role = bus.Owner
		}
		put(stream.Members, string(room)+"."+u.Key.Hex(), membership)
	}
}

// seedAuditLog writes an entry about each user's grant.
func (w *scaleWorld) seedAuditLog(users []seededUser) {
	ctx, cancel := context.WithCancel(w.T.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	log := audit.NewWriter(audit.Config{Conn: w.Ops(), Instance: "unibusctl-direct", Log: slog.New(slog.DiscardHandler), Now: time.Now})
	running.Go(func() { log.Run(ctx) })

	var writers errgroup.Group
	writers.SetLimit(64) // entries that arrive together share a block
	for _, u := range users {
		writers.Go(func() error {
			entry := bus.AuditEntry{
				At: time.Now(), Kind: bus.AuditOutcome, Action: audit.AccountGrant, Actor: record.DirectActor, User: u.Key.NKey(),
				Result: "ok", Detail: "account " + string(u.account),
			}
			if !w.isOlder {
				entry.Account = u.account
			}
			return log.Record(ctx, entry)
		})
	}
	team.NoError(w.T, writers.Wait())
}

// seedStreams creates the streams S0, S1 and so on, each with a message and the consumer worker. A client stays connected
// for each stream.
func (w *scaleWorld) seedStreams(users []seededUser) {
	secrets := map[bus.AppAccount][]string{}
	for _, u := range users {
		if u.Status == bus.Active && u.Machine { // a token that an admin has created works only for a machine
			secrets[u.account] = append(secrets[u.account], u.secret)
		}
	}

	var creators errgroup.Group
	creators.SetLimit(16)
	for i := range w.size.streams {
		inAccount := secrets[w.size.accountOf(i, shopStreams)]
		if len(inAccount) == 0 {
			w.T.Fatalf("%s: too few users for every account to have one", w.size)
		}
		js := w.connectWithToken(1+i%3, inAccount[i%len(inAccount)])
		creators.Go(func() error {
			ctx, cancel := context.WithTimeout(w.T.Context(), 3*time.Minute)
			defer cancel()
			return cluster.Poll(ctx, func(ctx context.Context) error { return createSeededStream(ctx, js, i) })
		})
	}
	team.NoError(w.T, creators.Wait())
}

func createSeededStream(ctx context.Context, js jetstream.JetStream, i int) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	s, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: fmt.Sprint("S", i), Subjects: []string{fmt.Sprintf("s%d.>", i)}, Replicas: 3})
	if err != nil {
		return err
	}
	worker, err := s.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: "worker", AckWait: time.Hour})
	if err != nil {
		return err
	}
	if _, err := js.Publish(ctx, fmt.Sprintf("s%d.x", i), []byte("hello")); err != nil || i > 0 {
		return err
	}
	return errorOf(worker.Next()) // leaves a message that a row can skip
}

func (w *scaleWorld) connectWithToken(node int, secret string) jetstream.JetStream {
	var nc *nats.Conn
	cluster.WaitFor(w.T, time.Minute, "a login with a token", func() (err error) {
		nc, err = w.Dial(node, nats.Token(secret))
		return err
	})
	js, err := jetstream.New(nc)
	team.NoError(w.T, err)
	return js
}
