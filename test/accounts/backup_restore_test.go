package accounts

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestAccountsSurviveALostSite makes a backup of two accounts, loses all disks, and restores every stream, consumer and grant.
// The subtests depend on each other.
func TestAccountsSurviveALostSite(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := &lostSite{backupSite: startBackupSite(t, "shop", "ci"), before: map[[2]string][]string{}}
	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"fill", s.fill},
		{"create and verify", s.createAndVerify},
		{"drill", s.drill},
		{"not declared or too small", s.refuseMissingAccounts},
		{"restore", s.restoreAll},
		{"tokens", s.reviveTokens},
		{"nothing is overwritten", s.keepExisting},
		{"repair", s.repairUsers},
	} {
		if !t.Run(step.name, step.run) {
			t.FailNow()
		}
	}
}

type lostSite struct {
	*backupSite
	before       map[[2]string][]string // dumpStream by account and stream
	object       []byte
	kept, leaked string // login tokens
}

var workerConfig = jetstream.ConsumerConfig{Durable: "worker", AckPolicy: jetstream.AckExplicitPolicy, AckWait: time.Hour}

func idOfToken(token string) string { return strings.Split(token, "_")[1] }

func (s *lostSite) fill(t *testing.T) {
	ctx := t.Context()
	shop := s.enter(t, 1, "shop")
	orders := fillStream(t, shop, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3, Description: "what was bought"}, 300)
	for _, seq := range []uint64{1, 7, 300} {
		noError(t, orders.DeleteMsg(ctx, seq))
	}
	acknowledge(t, orders, 10, 0)
	fillStream(t, shop, jetstream.StreamConfig{Name: "SINGLE"}, 5)
	fillStream(t, shop, jetstream.StreamConfig{Name: "UNUSED", Replicas: 3}, 0)
	noError(t, fillStream(t, shop, jetstream.StreamConfig{Name: "PURGED"}, 4).Purge(ctx))
	fillStream(t, shop, jetstream.StreamConfig{Name: "CACHE", Storage: jetstream.MemoryStorage}, 2)
	sealed := fillStream(t, shop, jetstream.StreamConfig{Name: "SEALED"}, 2).CachedInfo().Config
	sealed.Sealed = true
	_, err := shop.UpdateStream(ctx, sealed)
	noError(t, err)
	jobs := fillStream(t, shop, jetstream.StreamConfig{Name: "JOBS", Replicas: 3, Retention: jetstream.WorkQueuePolicy}, 10)
	acknowledge(t, jobs, 4, 2)

	// The second bucket has the same name as the control plane's bucket.
	for _, bucket := range []string{"prices", "UNIBUS_users"} {
		kv, err := shop.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: bucket, History: 3, Replicas: 3})
		noError(t, err)
		for n := range 10 {
			_, err := kv.PutString(ctx, fmt.Sprint("key", n%2), fmt.Sprint(confidential, n))
			noError(t, err)
		}
		noError(t, kv.Delete(ctx, "key0"))
		_, err = kv.WatchAll(ctx) // its consumer is left out
		noError(t, err)
	}
	store, err := shop.CreateObjectStore(ctx, jetstream.ObjectStoreConfig{Bucket: "images"})
	noError(t, err)
	s.object = make([]byte, 3<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(s.object)
	_, err = store.PutBytes(ctx, "logo", s.object)
	noError(t, err)

	ci := s.enter(t, 2, "ci")
	fillStream(t, ci, jetstream.StreamConfig{Name: "ORDERS"}, 1)
	s.before[[2]string{"ci", "ORDERS"}] = dumpStream(t, ci, "ORDERS")
	for _, name := range []string{"ORDERS", "SINGLE", "UNUSED", "PURGED", "SEALED", "JOBS", "KV_prices", "KV_UNIBUS_users", "OBJ_images"} {
		s.before[[2]string{"shop", name}] = dumpStream(t, shop, name)
	}
	s.kept = strings.TrimSpace(mustRun(t, s.World, "token", "create", "--account", "shop", "--user", "bot"))
	s.leaked = strings.TrimSpace(mustRun(t, s.World, "token", "create", "--account", "shop", "--user", "bot"))
}

// acknowledge makes the consumer worker, which finishes some messages and takes further ones without finishing them.
func acknowledge(t *testing.T, s jetstream.Stream, finished, taken int) {
	t.Helper()
	worker, err := s.CreateConsumer(t.Context(), workerConfig)
	noError(t, err)
	for n := range finished + taken {
		m, err := worker.Next()
		noError(t, err)
		if n < finished {
			noError(t, m.DoubleAck(t.Context()))
		}
	}
	if s.CachedInfo().Config.Retention != jetstream.WorkQueuePolicy {
		return
	}
	cluster.WaitFor(t, time.Minute, "the removal of finished jobs", func() error {
		info, err := s.Info(t.Context())
		if err == nil && info.State.FirstSeq != uint64(finished)+1 {
			err = fmt.Errorf("%+v", info.State)
		}
		return err
	})
}

// createAndVerify makes the backup as the nightly unit does, with the keys of a node.
func (s *lostSite) createAndVerify(t *testing.T) {
	memory := "not in the backup: stream CACHE of account shop: it is stored in memory"
	total := "10 streams of 2 accounts with 348 messages and 2 consumers"
	r := s.runNightly(t)
	wantOutput(t, r, 0, total, memory)
	files, err := filepath.Glob(filepath.Join(s.dir, "nightly", "*.backup"))
	noError(t, err)
	noError(t, os.Rename(files[0], filepath.Join(s.dir, "site.backup")))
	s.want(t, 0, s.read("verify", "site.backup", s.signer(t)...), total, memory, "account shop: stream JOBS: 6 messages, 1 consumers")
	data, err := os.ReadFile(filepath.Join(s.dir, "site.backup"))
	noError(t, err)
	for _, plain := range [][]byte{[]byte(confidential), []byte("ORDERS"), []byte("account:shop"), s.object[:16]} {
		if bytes.Contains(data, plain) {
			t.Errorf("the file shows %q", plain)
		}
	}
	s.want(t, 0, s.create("ci.backup", "--skip-account", "shop"), "1 streams of 1 accounts")
	if r := s.want(t, 0, s.create("small.backup", "--without-messages")); strings.Contains(r.Stdout, "streams") {
		t.Errorf("without messages: %s", r.Stdout)
	}
}

func (s *backupSite) signer(t *testing.T) []string {
	return []string{"--signer", team.PublicKey(t, s.Seed("membership-ctrl"))}
}

// runNightly runs the command line of the systemd unit, with only the keys that the unit has. It keeps one backup.
func (s *backupSite) runNightly(t *testing.T, more ...string) cluster.Result {
	t.Helper()
	state, creds := filepath.Join(s.dir, "nightly"), t.TempDir()
	noError(t, os.MkdirAll(state, 0o700))
	for line := range strings.Lines(cluster.ReadRepositoryFile(t, "deploy/systemd/unibus-backup.service.d/zzzz-keys.conf")) {
		if credential, ok := strings.CutPrefix(line, "LoadCredential="); ok {
			name, _, _ := strings.Cut(credential, ":")
			seed, err := os.ReadFile(filepath.Join(s.Etc(1), "creds", name))
			noError(t, err)
			noError(t, os.WriteFile(filepath.Join(creds, name), seed, 0o600))
		}
	}
	unit := strings.NewReplacer("\\\n", " ", "${CREDENTIALS_DIRECTORY}", creds, "${STATE_DIRECTORY}", state,
		"--keep 30", "--keep 1", "/etc/unibus/backup.recipients", s.key+".pub").Replace(cluster.ReadRepositoryFile(t, "deploy/systemd/unibus-backup.service"))
	_, command, _ := strings.Cut(unit, "ExecStart=/usr/bin/unibusctl ")
	command, _, _ = strings.Cut(command, "\n")
	env := map[string]string{"UNIBUS_OPS_SEED": "", "UNIBUS_IDENTITY": ""}
	return s.In(t).CLIEnvironment(env, nil, append(strings.Fields(command), more...)...)
}

func (s *lostSite) restoreSite(t *testing.T, more ...string) []string {
	return s.restore("site.backup", append(s.signer(t), more...)...)
}

func (s *lostSite) drill(t *testing.T) {
	server := []string{"--nats-server", filepath.Join(s.Bin, "nats-server")}
	r := s.want(t, 0, s.read("drill", "site.backup", append(s.signer(t), server...)...),
		"the restore worked", "login token "+idOfToken(s.kept)+" of bot for account shop is not revived")
	if n := strings.Count(r.Stdout, "consumers written, read back"); n != len(s.before) {
		t.Errorf("%d streams were read back:\n%s", n, r.Stdout)
	}
}

// refuseMissingAccounts checks that a restore writes nothing until each account has room for its streams.
func (s *lostSite) refuseMissingAccounts(t *testing.T) {
	mustRun(t, s.World, "token", "revoke", idOfToken(s.leaked), "--yes")
	state := filepath.Join(s.dir, "newest.state")
	s.want(t, 0, []string{"--direct", "backup", "state", "--recipients-file", s.key + ".pub", "--exec", "cat >" + state})
	s.In(t).RenderAccounts("ci")
	s.loseAllDisks(t)
	s.want(t, 1, s.restoreSite(t), "streams of account shop, which n1 does not declare", "disk=4MB streams=9", "--skip-account shop")
	s.want(t, 0, s.restoreSite(t, "--skip-account", "shop", "--dry-run"), "account ci: stream ORDERS: 1 messages, 0 consumers would be written")
	s.In(t).SetAccounts("ci", "shop disk=2MB streams=8")
	s.want(t, 1, s.restoreSite(t), "account shop is too small", "disk=4MB streams=9")
	for _, i := range s.Nodes() { // as in any cluster that still waits for its users
		loginWorld{s.World, t}.wantLoginClosed(i, keyOf(s.Admin, nil))
	}
	s.In(t).SetAccounts("ci", "shop disk=4MB streams=9")

	// The state backup knows that one token was revoked.
	withState := s.restoreSite(t, "--state-backup", state, "--state-signer", team.PublicKey(t, s.Seed("ops")), "--dry-run")
	s.want(t, 0, withState, idOfToken(s.kept)+" of bot for account shop is not revived", "JOBS: 6 messages, 1 consumers would be written")
	s.want(t, 1, append(withState, "--revive-tokens", idOfToken(s.leaked)), "has ended there or here")
}

func (s *lostSite) wantRestored(t *testing.T, account, name string) {
	t.Helper()
	want := s.before[[2]string{account, name}]
	if got := dumpStream(t, s.enter(t, 3, account), name); !slices.Equal(got, want) {
		t.Errorf("stream %s of %s is\n%s\nwant\n%s", name, account, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func (s *lostSite) restoreAll(t *testing.T) {
	r := s.want(t, 0, s.restoreSite(t), "not in the backup: stream CACHE")
	again := s.want(t, 0, s.restoreSite(t), ": 0 records written")
	if strings.Count(r.Stdout, "written, read back") != len(s.before) || strings.Count(again.Stdout, "are there already") != len(s.before) {
		t.Errorf("first:\n%s\nsecond:\n%s", r.Stdout, again.Stdout)
	}
	for stream := range s.before {
		s.wantRestored(t, stream[0], stream[1])
	}
	s.In(t).SetAccounts("ci", "shop")
	ctx := t.Context()
	shop := s.enter(t, 2, "shop")
	// A program creates its consumer as ever, and goes on with the first message that it had not finished.
	for name, want := range map[string]uint64{"JOBS": 5, "ORDERS": 13} {
		worker, err := shop.CreateConsumer(ctx, name, workerConfig)
		noError(t, err)
		m, err := worker.Next()
		noError(t, err)
		if meta, err := m.Metadata(); err != nil || meta.Sequence.Stream != want {
			t.Errorf("the worker of %s goes on with %+v (%v), want %d", name, meta, err, want)
		}
	}
	kv, err := shop.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "prices", History: 3, Replicas: 3})
	noError(t, err)
	_, err = kv.Update(ctx, "key1", []byte("later"), 10)
	noError(t, err)
	store, err := shop.ObjectStore(ctx, "images")
	noError(t, err)
	if object, err := store.GetBytes(ctx, "logo"); err != nil || !bytes.Equal(object, s.object) {
		t.Errorf("the object has %d other bytes: %v", len(object), err)
	}
}

func (s *lostSite) wantToken(t *testing.T, token string, works bool) {
	t.Helper()
	for _, i := range s.Nodes() {
		cluster.WaitFor(t, time.Minute, "an answer to a token", func() error {
			_, err := s.In(t).Dial(i, nats.Token(token), nats.NoReconnect())
			if err == nil && !works {
				t.Fatalf("token %s works", idOfToken(token))
			}
			if !works && errors.Is(err, nats.ErrAuthorization) {
				return nil
			}
			return err
		})
	}
}

func (s *lostSite) reviveTokens(t *testing.T) {
	s.wantToken(t, s.kept, false)
	s.wantToken(t, s.leaked, false)
	s.want(t, 2, s.restoreSite(t, "--revive-tokens", "bot"), "takes all, none, or IDs")
	s.want(t, 1, s.restoreSite(t, "--merge", "--revive-tokens", "00000000000000ff"), "is not in the backup")
	s.want(t, 0, s.restoreSite(t, "--merge", "--revive-tokens", idOfToken(s.kept)),
		idOfToken(s.kept)+" of bot for account shop is revived", idOfToken(s.leaked)+" of bot for account shop is not revived")
	s.wantToken(t, s.kept, true)
	s.wantToken(t, s.leaked, false)
	mustRun(t, s.World, "token", "revoke", idOfToken(s.leaked), "--yes")
	s.want(t, 0, s.restoreSite(t, "--merge", "--revive-tokens", "all", "--without-messages"))
	s.wantToken(t, s.leaked, false)
}

// keepExisting restores single streams into the running cluster.
func (s *lostSite) keepExisting(t *testing.T) {
	shop := s.enter(t, 1, "shop")
	for _, name := range []string{"SINGLE", "ORDERS", "JOBS"} {
		noError(t, shop.DeleteStream(t.Context(), name))
	}
	fillStream(t, shop, jetstream.StreamConfig{Name: "SINGLE"}, 6)
	fillStream(t, shop, jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 0)
	other := dumpStream(t, shop, "SINGLE")
	s.want(t, 1, s.restoreSite(t, "--account", "shop", "--stream", "CACHE"), "has no stream CACHE")
	s.want(t, 1, s.restoreSite(t, "--account", "shop", "--stream", "ORDERS"), "skipped: it exists, and has never had a message")
	s.want(t, 0, s.restoreSite(t, "--account", "shop", "--replace-empty"),
		"SINGLE: 5 messages, 0 consumers skipped: it exists with 6 messages", "JOBS: 6 messages, 1 consumers written")
	s.wantRestored(t, "shop", "ORDERS")
	s.wantRestored(t, "shop", "JOBS")
	if now := dumpStream(t, shop, "SINGLE"); !slices.Equal(now, other) {
		t.Errorf("an existing stream has become %q", now)
	}
}

// repairUsers recreates the stream of the users. Tokens survive a repair from the present state, but a repair
// from a file revives them only on request.
func (s *lostSite) repairUsers(t *testing.T) {
	js, err := jetstream.New(s.In(t).Ops())
	noError(t, err)
	users, err := js.Stream(t.Context(), "KV_UNIBUS_users")
	noError(t, err)
	sealed := users.CachedInfo().Config
	sealed.Sealed = true
	_, err = js.UpdateStream(t.Context(), sealed)
	noError(t, err)
	file := filepath.Join(s.dir, "users.copy")
	repair := []string{"--direct", "cluster", "repair", "users", "--yes"}
	s.want(t, 0, append(repair, "--save", file, "--sys-seed", s.Seed("sys")))
	s.wantToken(t, s.kept, true)

	// The services create the stream anew, and write only barriers into it.
	noError(t, s.In(t).DeleteStream("KV_UNIBUS_users"))
	s.want(t, 1, append(repair, "--from", file), "the copy has login token "+idOfToken(s.kept), "--revive-tokens all")
	s.want(t, 0, append(repair, "--from", file, "--revive-tokens", "none"), "for account shop is not revived")
	for _, i := range s.Nodes() {
		cluster.WaitFor(t, time.Minute, "the end of the lease on the deleted stream", func() error {
			if _, err := s.In(t).Dial(i, nats.Token(s.kept), nats.NoReconnect()); !errors.Is(err, nats.ErrAuthorization) {
				return fmt.Errorf("the token is not refused: %w", err)
			}
			return nil
		})
		s.enter(t, i, "shop")
	}
	s.wantToken(t, s.kept, false)
}
