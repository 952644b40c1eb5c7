package rooms

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// encryptedWorld is a cluster with members of encrypted rooms.
type encryptedWorld struct {
	*world
	alice, bob, carol, dave *keyedUser
	monitor                 *leakMonitor
}

// keyedUser is a connected user with encryption keys.
type keyedUser struct {
	*team.Person
	api  *sdk.Client
	keys *sdk.Keys
	conn *sdk.Conn

	mu       sync.Mutex
	received []sdk.Message
	alerts   []sdk.Alert
}

func (w *world) connectWithKeys(t *testing.T, p *team.Person) *keyedUser {
	t.Helper()
	k := &keyedUser{Person: p, api: w.SDK(t, p)}
	var err error
	k.keys, err = sdk.NewKeys(sdk.KeysConfig{API: k.api, Identity: p.Identity(t), Trust: sdk.MemoryTrust(), OnAlert: func(a sdk.Alert) {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.alerts = append(k.alerts, a)
	}})
	if err == nil {
		_, err = k.keys.PublishEncryptionKey(timeoutContext(t))
	}
	if err != nil {
		t.Fatal(err)
	}
	k.conn = w.Connect(t, p, func(cfg *sdk.DialConfig) { cfg.API, cfg.Keys = k.api, k.keys })
	return k
}

func (k *keyedUser) room(t *testing.T, id bus.RoomID) *sdk.Room {
	t.Helper()
	r, err := k.conn.Room(timeoutContext(t), id)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func (k *keyedUser) subscribe(t *testing.T, id bus.RoomID, from sdk.StartPosition) {
	t.Helper()
	h, err := k.room(t, id).Subscribe(timeoutContext(t), sdk.SubscribeOptions{From: from}, func(m sdk.Message) {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.received = append(k.received, m)
	})
	if err == nil {
		err = k.conn.Flush(timeoutContext(t))
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Unsubscribe)
}

func (k *keyedUser) hasReceived(text string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.ContainsFunc(k.received, func(m sdk.Message) bool { return string(m.Data) == text })
}

// waitForText waits until k has received a text.
func (k *keyedUser) waitForText(t *testing.T, text string) {
	t.Helper()
	cluster.WaitFor(t, 15*time.Second, fmt.Sprintf("%s to hear %q", k.Name, text), func() error {
		if k.hasReceived(text) {
			return nil
		}
		k.mu.Lock()
		defer k.mu.Unlock()
		return fmt.Errorf("%d messages, %d alerts: %+v", len(k.received), len(k.alerts), k.alerts)
	})
}

// TestEncryptedRooms uses encrypted rooms on a live cluster, both durable and not. A removed
// member must not be able to read new messages, even with all data of the servers. The
// data and the output of the servers must contain no secret in readable form. The subtests cannot run alone:
// later ones use the rooms and secrets of earlier ones.
func TestEncryptedRooms(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	s := &encryptedWorld{world: newWorld(t, cluster.Options{})}
	s.monitor = startLeakMonitor(t, s.world)
	s.alice, s.bob = s.connectWithKeys(t, s.AddUser("alice")), s.connectWithKeys(t, s.AddUser("bob"))
	s.carol, s.dave = s.connectWithKeys(t, s.AddUser("carol")), s.connectWithKeys(t, s.AddUser("dave"))
	for _, step := range []struct {
		name string
		test func(*testing.T)
	}{
		{"members exchange messages", s.testMembersExchangeMessages},
		{"unknown epoch flood blocks nothing", s.testUnknownEpochFloodBlocksNothing},
		{"encrypted history", s.testEncryptedHistory},
		{"removed member cannot decrypt", s.testRemovedMemberCannotDecrypt},
		{"unused keys are pruned", s.testUnusedKeysArePruned},
		{"encrypted room commands", s.testEncryptedRoomCommands},
		{"key rotation and appointed owners", s.testKeyRotationAndAppointedOwners},
		{"servers hold no plaintext", s.testServersHoldNoPlaintext},
	} {
		if !t.Run(step.name, step.test) {
			t.FailNow()
		}
	}
}

// createRoom creates an encrypted room with alice (owner), bob (writer) and carol (owner).
func (w *encryptedWorld) createRoom(t *testing.T, id bus.RoomID, durable bool) {
	t.Helper()
	w.AddRoom(id, w.alice.Person, bus.RoomOptions{Encrypted: true, Durable: durable})
	if _, err := w.alice.keys.Rekey(timeoutContext(t), id, sdk.RekeyOptions{}); err != nil {
		t.Fatal(err)
	}
	w.inviteAndAccept(t, id, w.bob, bus.Writer)
	w.inviteAndAccept(t, id, w.carol, bus.Owner)
}

// inviteAndAccept has alice add a user to her room, and the user accept. The client of alice
// is online and must make the next key by itself.
func (w *encryptedWorld) inviteAndAccept(t *testing.T, id bus.RoomID, who *keyedUser, role bus.RoomRole) {
	t.Helper()
	change, _, err := w.alice.keys.AddMember(timeoutContext(t), id, who.Name, role)
	if err != nil || !change.Invited {
		t.Fatalf("%s: %+v, %v", who.Name, change, err)
	}
	if _, err := who.keys.Accept(timeoutContext(t), id); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 20*time.Second, who.Name+" to get the key", func() error {
		r, err := who.keys.RoomStatus(timeoutContext(t), id)
		if err == nil && !r.HasKey {
			err = fmt.Errorf("%+v", r)
		}
		return err
	})
	if _, err := w.alice.keys.RoomStatus(timeoutContext(t), id); err != nil { // the client of carol may have made the key
		t.Fatal(err)
	}
}

func (w *encryptedWorld) testMembersExchangeMessages(t *testing.T) {
	w.createRoom(t, "vault", false)
	w.bob.subscribe(t, "vault", sdk.FromNow())
	w.carol.subscribe(t, "vault", sdk.FromNow())
	say := func(text string) {
		t.Helper()
		if _, err := w.alice.room(t, "vault").Publish(timeoutContext(t), "news", []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	// This room stores nothing, and a new subscription takes a moment to reach the
	// other servers.
	cluster.WaitFor(t, 15*time.Second, "what alice says to reach both", func() error {
		say("ready")
		if !w.bob.hasReceived("ready") || !w.carol.hasReceived("ready") {
			return errors.New("not yet")
		}
		return nil
	})
	say(w.monitor.live)
	w.bob.waitForText(t, w.monitor.live)
	w.carol.waitForText(t, w.monitor.live)
	if err := w.alice.conn.Publish(timeoutContext(t), "vault", "news", []byte("x")); err == nil {
		cluster.WaitFor(t, 10*time.Second, "alice's rooms to be known", func() error {
			if bus.CodeOf(w.alice.conn.Publish(timeoutContext(t), "vault", "news", []byte("x"))) != bus.Invalid {
				return fmt.Errorf("a plain message may be published into an encrypted room")
			}
			return nil
		})
	}
	// Requests and answers are encrypted messages too.
	answers, err := w.bob.room(t, "vault").Subscribe(timeoutContext(t), sdk.SubscribeOptions{Topic: "ask"}, func(m sdk.Message) {
		if err := w.bob.room(t, "vault").Reply(timeoutContext(t), m, append([]byte("re: "), m.Data...)); err != nil {
			t.Error(err)
		}
	})
	if err == nil {
		defer answers.Unsubscribe()
		err = w.bob.conn.Flush(timeoutContext(t))
	}
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), cluster.Patience)
	defer cancel()
	m, err := w.alice.room(t, "vault").Request(ctx, "ask", []byte("who"))
	if err != nil || string(m.Data) != "re: who" || m.Sender != w.bob.Key() {
		t.Fatalf("%q from %s: %v", m.Data, m.Sender, err)
	}
	outsider := w.Connect(t, w.AddUser("keyless"), nil)
	if _, err := outsider.Room(timeoutContext(t), "vault"); bus.CodeOf(err) != bus.NotFound {
		t.Fatalf("a stranger: %v", err)
	}
}

// testUnknownEpochFloodBlocksNothing has a member flood the room with messages of epochs that do not exist. The
// others must still receive every message, also the first one of a new epoch.
func (w *encryptedWorld) testUnknownEpochFloodBlocksNothing(t *testing.T) {
	w.bob.subscribe(t, "vault", sdk.FromNow())
	w.carol.subscribe(t, "vault", sdk.FromNow())
	nc := w.ConnectNATS(t, 1, w.bob.Person)
	ctx, cancel := context.WithCancel(t.Context())
	var flooding sync.WaitGroup
	defer flooding.Wait()
	defer cancel()
	flooding.Go(func() {
		pace := time.NewTicker(10 * time.Millisecond)
		defer pace.Stop()
		for epoch := uint64(1000); ctx.Err() == nil; <-pace.C {
			for range 10 {
				epoch++
				raw := append(binary.BigEndian.AppendUint64([]byte{1}, epoch), make([]byte, seal.MessageOverhead)...)
				if err := nc.Publish(protocol.RoomSubject("vault", w.bob.Key(), "x"), raw); err != nil {
					t.Error(err)
					return
				}
			}
		}
	})
	for _, k := range []*keyedUser{w.bob, w.carol} {
		cluster.WaitFor(t, time.Minute, k.Name+" to have heard nonsense", func() error {
			k.mu.Lock()
			defer k.mu.Unlock()
			if n := len(k.alerts); n < 50 { // more unknown epochs than a client looks up
				return fmt.Errorf("%d alerts", n)
			}
			return nil
		})
	}
	for n := range 3 {
		if _, err := w.alice.keys.Rekey(timeoutContext(t), "vault", sdk.RekeyOptions{Force: true}); err != nil {
			t.Fatal(err)
		}
		text := fmt.Sprint("fire ", n)
		if _, err := w.alice.room(t, "vault").Publish(timeoutContext(t), "news", []byte(text)); err != nil {
			t.Fatal(err)
		}
		w.bob.waitForText(t, text)
		w.carol.waitForText(t, text)
	}
}

func (w *encryptedWorld) testEncryptedHistory(t *testing.T) {
	w.createRoom(t, "ledger", true)
	w.Join("ledger", w.Admin, bus.Writer)
	room := w.alice.room(t, "ledger")
	for i := range 20 {
		text := fmt.Sprint("entry ", i)
		if i == 10 {
			text = w.monitor.stored
			if _, err := w.carol.keys.Rekey(timeoutContext(t), "ledger", sdk.RekeyOptions{Force: true}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := room.Publish(timeoutContext(t), "entry", []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	w.bob.subscribe(t, "ledger", sdk.FromStart())
	w.bob.waitForText(t, "entry 0")
	w.bob.waitForText(t, w.monitor.stored)
	w.bob.waitForText(t, "entry 19")
	h, err := w.carol.room(t, "ledger").History(timeoutContext(t), sdk.MessageQuery{})
	if err != nil || len(h) != 20 || string(h[10].Data) != w.monitor.stored {
		t.Fatalf("%d messages in carol's history: %v", len(h), err)
	}
	// Dave joins later. He can read the messages from then on. For earlier ones he
	// needs a grant.
	w.inviteAndAccept(t, "ledger", w.dave, bus.Reader)
	if _, err := room.Publish(timeoutContext(t), "entry", []byte("for dave")); err != nil {
		t.Fatal(err)
	}
	texts := func() (out []string) {
		h, err := w.dave.room(t, "ledger").History(timeoutContext(t), sdk.MessageQuery{})
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range h {
			out = append(out, string(m.Data))
		}
		return out
	}
	if got := texts(); !slices.Equal(got, []string{"for dave"}) {
		t.Fatalf("dave reads %q", got)
	}
	if _, err := w.carol.keys.Grant(timeoutContext(t), "ledger", w.dave.Key(), 1); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 10*time.Second, "dave to read what was before", func() error {
		if got := texts(); len(got) != 21 {
			return fmt.Errorf("%d messages", len(got))
		}
		return nil
	})
	// Nobody gets the key of an epoch before it is stored for all members. Otherwise some
	// could send messages that others cannot open. Until then, a writer goes on with the
	// epoch before. An owner sees that there is a newer one, and so does an admin who can
	// appoint an owner.
	newest := func(k *keyedUser) bus.RoomEpoch {
		keys, err := k.api.RoomKeys(timeoutContext(t), "ledger", 0)
		noError(t, err)
		if n := keys.Epochs[len(keys.Epochs)-1]; n.Epoch == keys.Epoch {
			return n
		}
		t.Fatalf("%+v", keys)
		return bus.RoomEpoch{}
	}
	js, err := jetstream.New(w.Ops())
	noError(t, err)
	epochs, err := js.KeyValue(timeoutContext(t), stream.RoomKeys)
	noError(t, err)
	var n uint64
	var record jetstream.KeyValueEntry
	interrupt := func() {
		n = newest(w.bob).Epoch
		record, err = epochs.Get(timeoutContext(t), fmt.Sprint("ledger.", n))
		noError(t, err)
		_, err = epochs.Put(timeoutContext(t), record.Key(),
			bytes.Replace(record.Value(), []byte(`"complete":true`), []byte(`"complete":false`), 1))
		noError(t, err)
	}
	interrupt()
	if e := newest(w.bob); e.Epoch != n-1 || e.Envelope == nil {
		t.Errorf("epoch %d is interrupted, and bob sees %d", n, e.Epoch)
	}
	if e := newest(w.carol); e.Epoch != n || e.Envelope != nil {
		t.Errorf("epoch %d is interrupted, and its owner sees %d", n, e.Epoch)
	}
	admin := &keyedUser{Person: w.Admin, api: w.SDK(t, w.Admin)}
	if e := newest(admin); e.Epoch != n-1 {
		t.Errorf("epoch %d is interrupted, and admin sees %d", n, e.Epoch)
	}
	// A command that waits for the key says so.
	var printed cluster.Buffer
	var pub *exec.Cmd
	late := func() {
		pub = w.CLICommand(map[string]string{"UNIBUS_IDENTITY": w.carol.SeedFile(t)}, "room", "pub", "ledger", "--timeout", "2s")
		pub.Stdin, pub.Stderr = strings.NewReader("late\n"), &printed
		noError(t, pub.Start())
	}
	late()
	cluster.WaitFor(t, time.Minute, "a warning", func() error {
		if strings.Contains(printed.String(), "is not there yet; still trying") {
			return nil
		}
		if newest(w.carol).Epoch > n { // an owner's client looks after the room now and then, and has made the next key
			noError(t, pub.Wait())
			interrupt()
			late()
		}
		return fmt.Errorf("it says %q", printed.String())
	})
	w.RetryChange("dave to be an owner", func(ctx context.Context) (change.Result, error) {
		return w.Store.SetMember(ctx, "ledger", w.dave.Key(), bus.Owner)
	})
	cluster.WaitFor(t, 5*time.Second, "admin to see what an appointment names", func() error {
		if e := newest(admin).Epoch; e < n {
			return fmt.Errorf("epoch %d of %d", e, n)
		}
		return nil
	})
	_, err = epochs.Put(timeoutContext(t), record.Key(), record.Value())
	noError(t, errors.Join(err, pub.Wait()))
}

// testRemovedMemberCannotDecrypt removes bob from a room. The client of an owner is online and must make the
// next key by itself. Bob must not be able to read new messages with his keys and all
// data of the servers.
func (w *encryptedWorld) testRemovedMemberCannotDecrypt(t *testing.T) {
	before, err := w.carol.keys.RoomStatus(timeoutContext(t), "vault")
	if err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	w.RetryChange("remove bob", func(ctx context.Context) (change.Result, error) {
		return w.Store.RemoveMember(ctx, "vault", w.bob.Key())
	})
	var now sdk.RoomKeyStatus
	cluster.WaitFor(t, 20*time.Second, "an owner to make another key", func() error {
		if now, err = w.carol.keys.RoomStatus(timeoutContext(t), "vault"); err != nil || now.Epoch == before.Epoch || now.RekeyRequired {
			return fmt.Errorf("%+v %w", now, err)
		}
		return nil
	})
	t.Logf("from removal to the next key: %s", time.Since(began).Round(time.Millisecond))

	// This captures a message after the removal, and reads all keys that the servers
	// store.
	wire := make(chan *nats.Msg, 16)
	nc := w.ConnectNATS(t, 1, w.carol.Person)
	if _, err := nc.ChanSubscribe(protocol.RoomSubscribe("vault"), wire); err != nil {
		t.Fatal(err)
	}
	noError(t, nc.Flush())
	var raw []byte
	cluster.WaitFor(t, 20*time.Second, "a message to be captured", func() error { // the other nodes may not know the subscription yet
		if _, err := w.carol.room(t, "vault").Publish(timeoutContext(t), "news", []byte("bob is gone")); err != nil {
			return err
		}
		select {
		case m := <-wire:
			raw = m.Data
			return nil
		case <-time.After(time.Second):
			return errors.New("none came")
		}
	})
	if epoch, err := seal.MessageEpoch(raw); err != nil || epoch != now.Epoch {
		t.Fatalf("the message is under epoch %d (%v), not %d", epoch, err, now.Epoch)
	}
	private, _ := w.bob.SealKey(t, 1)
	rosters, envelopes := w.readStoredKeys(t, "vault")
	newest := rosters[now.Epoch]
	if _, in := newest.Member(w.bob.Key()); in {
		t.Fatal("bob is in the newest roster")
	}
	opened := 0
	for _, e := range envelopes {
		for _, r := range rosters {
			k, err := seal.OpenEnvelope(e, private, r, newest)
			if err != nil {
				continue
			}
			opened++
			for _, r := range rosters {
				if _, err := (seal.Epoch{Roster: r, Key: k}).Open(w.carol.Key(), "news", raw, nil); err == nil {
					t.Fatalf("bob reads with the key of epoch %d", r.Epoch)
				}
			}
		}
	}
	if opened == 0 { // otherwise the check above proves nothing
		t.Fatal("bob's old envelopes do not open")
	}
	carol, _ := w.carol.SealKey(t, 1)
	for _, e := range envelopes {
		if k, err := seal.OpenEnvelope(e, carol, newest, newest); err == nil {
			if _, err := (seal.Epoch{Roster: newest, Key: k}).Open(w.carol.Key(), "news", raw, nil); err != nil {
				t.Fatalf("carol does not read her own: %v", err)
			}
			return
		}
	}
	t.Fatal("carol has no envelope of the newest epoch")
}

// readStoredKeys returns all rosters and envelopes of a room that the servers store.
func (w *encryptedWorld) readStoredKeys(t *testing.T, room bus.RoomID) (rosters map[uint64]*seal.Roster, envelopes [][]byte) {
	t.Helper()
	js, err := jetstream.New(w.Ops())
	if err != nil {
		t.Fatal(err)
	}
	c, err := js.OrderedConsumer(timeoutContext(t), stream.Name(stream.RoomKeys),
		jetstream.OrderedConsumerConfig{FilterSubjects: []string{"$KV." + stream.RoomKeys + "." + string(room) + ".>"}})
	if err != nil {
		t.Fatal(err)
	}
	whole, deltas := map[uint64][]byte{}, map[uint64][]byte{}
	for {
		m, err := c.Next(jetstream.FetchMaxWait(cluster.Patience))
		if err != nil {
			t.Fatal(err)
		}
		var r struct {
			Epoch                   uint64
			Roster, Delta, Envelope []byte
		}
		if strings.HasPrefix(m.Subject()[strings.LastIndex(m.Subject(), "."):], ".p") {
			envelopes = slices.AppendSeq(envelopes, slices.Chunk(m.Data(), seal.EnvelopeSize))
		} else if noError(t, json.Unmarshal(m.Data(), &r)); r.Envelope != nil {
			envelopes = append(envelopes, r.Envelope)
		} else {
			whole[r.Epoch], deltas[r.Epoch] = r.Roster, r.Delta
		}
		md, err := m.Metadata()
		if err != nil {
			t.Fatal(err)
		}
		if md.NumPending == 0 {
			break
		}
	}
	rosters = map[uint64]*seal.Roster{}
	for epoch := uint64(1); epoch <= uint64(len(whole)); epoch++ {
		if whole[epoch] == nil { // as storage.md says
			z, err := zstd.NewReader(nil, zstd.WithDecoderDictRaw(0, whole[(epoch-1)&(epoch-2)+1]))
			noError(t, err)
			whole[epoch], err = z.DecodeAll(deltas[epoch], nil)
			noError(t, err)
			z.Close()
		}
		rosters[epoch], err = seal.ParseRoster(whole[epoch])
		noError(t, err)
	}
	return rosters, envelopes
}

// testEncryptedRoomCommands does the same with unibusctl: it creates a room, adds a member, compares
// fingerprints, and removes the member.
func (w *encryptedWorld) testEncryptedRoomCommands(t *testing.T) {
	alice, bob := w.AddUser("anna"), w.AddUser("bert")
	seeds := map[*team.Person]string{alice: alice.SeedFile(t), bob: bob.SeedFile(t)}
	run := func(p *team.Person, args ...string) cluster.Result {
		t.Helper()
		r := w.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": seeds[p]}, nil, args...)
		if !slices.Contains(args, "history") { // history shows the messages on purpose
			w.monitor.cliOutput = append(w.monitor.cliOutput, r.Stdout+r.Stderr...)
		}
		return r
	}
	want := func(p *team.Person, code int, wantText string, args ...string) string {
		t.Helper()
		r := run(p, args...)
		if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, wantText) {
			t.Fatalf("unibusctl %s: exit %d, want %d with %q:\n%s\n%s", strings.Join(args, " "), r.Code, code, wantText, r.Stdout, r.Stderr)
		}
		return r.Stdout
	}
	want(alice, 0, "room desk", "room", "create", "desk", "--encrypted", "--durable")
	want(alice, 0, "OK", "room", "check", "desk")
	want(alice, 0, "invited bert", "room", "add", "desk", "bert")
	want(alice, 0, "invited", "room", "members", "desk")
	want(bob, 0, "room accept desk", "whoami")
	want(bob, 0, "you wait for the room's key", "room", "accept", "desk")
	want(alice, 1, "1 wait", "room", "check", "desk") // no client of an owner is online to make the key
	want(alice, 0, "has epoch 2", "room", "rekey", "desk")
	want(alice, 0, "OK", "room", "check")
	want(alice, 0, "", "room", "pub", "desk", w.monitor.stored, "--topic", "greeting")
	want(bob, 0, w.monitor.stored, "room", "history", "desk")
	number := func(p *team.Person) string {
		var out struct{ Number string }
		if err := json.Unmarshal([]byte(want(p, 0, "number", "--json", "room", "verify", "desk")), &out); err != nil ||
			len(out.Number) != 47 {
			t.Fatalf("%q %v", out.Number, err)
		}
		return out.Number
	}
	if number(alice) != number(bob) {
		t.Error("two members see two numbers of one room")
	}
	// After the restore of a backup, the room has fewer epochs than alice has seen.
	noError(t, sdk.FileTrust(seeds[alice]+".trust").Update(func(tr *sdk.Trust) error {
		tr.Rooms["desk"] = sdk.TrustedRoom{Epoch: 99}
		return nil
	}))
	want(alice, 1, "unibusctl room verify desk --accept", "room", "pub", "desk", "x")
	want(alice, 0, "number", "room", "verify", "desk", "--accept")
	want(alice, 0, "", "room", "pub", "desk", "x")
	want(alice, 0, seal.UserFingerprint(alice.Key(), bob.Key()), "user", "verify", "bert", "--yes")
	want(bob, 0, seal.UserFingerprint(alice.Key(), bob.Key()), "user", "verify", "anna")
	want(alice, 0, "removed", "room", "remove", "desk", "bert")
	want(alice, 0, "OK", "room", "check", "desk") // the removal made the next key
	want(alice, 0, "already_so", "room", "rekey", "desk")
	want(alice, 0, "invited bert", "room", "add", "desk", "bert")
	want(bob, 0, "has ended", "room", "decline", "desk")
	want(alice, 0, "already_so", "room", "rekey", "desk") // a declined invitation needs no new key
	if info, err := os.Stat(seeds[alice] + ".trust"); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the trust file: %v %v", info, err)
	}
	// If a known name gets a new key, the key must be refused until the user accepts
	// it.
	w.RetryChange("rotate bert", func(ctx context.Context) (change.Result, error) {
		return w.Store.RotateUser(ctx, bob.Key(), team.NewPerson(t, "bert").Key())
	})
	want(alice, 1, "had another key before", "user", "verify", "bert")
	want(alice, 0, "and no longer "+bob.Key().NKey(), "room", "add", "desk", "bert") // the API invites the new key, but alice's client does not give it the room key
	want(alice, 0, "", "user", "verify", "bert", "--accept", "--yes")
}
