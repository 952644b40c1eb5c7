package accounts

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// The streams of a plain server or cluster arrive whole, and programs, consumers, mirrors and sources go on where they were.
func TestMigrateCopy(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	site := startBackupSite(t, "oldest streams=30", "older streams=30", "pinned streams=30", "clustered streams=30")
	pinned := filepath.Join(site.Bin, "nats-server")
	for _, old := range []struct {
		account, program string
		servers          int
	}{{"oldest", external.OldNATS(t), 1}, {"older", cluster.OldServer(t, "v2.14.10"), 1}, {"pinned", pinned, 1}, {"clustered", pinned, 3}} {
		t.Run(old.account, func(t *testing.T) {
			s := startCopySite(t, site, old.account, old.program, old.servers)
			s.fillOld(old.servers)
			s.run("a rehearsal is inert and changes nothing", rehearse)
			s.run("the final run skips only what is unchanged", runFinal)
			s.run("streams are whole and have their settings", checkStreams)
			s.run("no message is on the disk", checkDisk)
			s.run("check", checkMove)
			s.run("consumers go on", func(s copySite) { checkConsumers(s, old.servers) })
			s.run("mirrors and sources neither repeat nor skip", checkFollowers)
			s.run("a second final run destroys nothing", runFinalAgain)
		})
	}
}

const objectBytes = 300 << 10

func (s copySite) fillOld(servers int) {
	t, ctx := s.t, s.t.Context()
	config := jetstream.StreamConfig{Name: "ORDERS", Replicas: servers, RePublish: &jetstream.RePublish{Source: "ORDERS.>", Destination: "seen.>"}}
	if servers > 1 {
		config.Placement = &jetstream.Placement{Cluster: "old", Tags: []string{"ssd"}}
	}
	orders := fillStream(t, s.old, config, 9)
	noError(t, orders.DeleteMsg(ctx, 8))
	s.take(orders, jetstream.ConsumerConfig{Durable: "billing"}, 3)
	s.take(orders, jetstream.ConsumerConfig{Durable: "holes"}, 5, 2, 4)
	s.take(orders, jetstream.ConsumerConfig{Durable: "filtered", FilterSubject: "ORDERS.1"}, 1)
	s.take(orders, jetstream.ConsumerConfig{Durable: "late", DeliverPolicy: jetstream.DeliverNewPolicy}, 0)
	s.publish(s.old, "ORDERS.0")
	s.take(orders, jetstream.ConsumerConfig{Durable: "late", DeliverPolicy: jetstream.DeliverNewPolicy}, 1, 10)

	_, err := orders.CreateOrUpdatePushConsumer(ctx, jetstream.ConsumerConfig{
		Durable: "pushed", DeliverSubject: "deliveries", DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: 9,
	})
	noError(t, err)

	interest := fillStream(t, s.old, jetstream.StreamConfig{Name: "INTEREST", Retention: jetstream.InterestPolicy}, 0)
	for _, name := range []string{"quick", "slow"} {
		s.take(interest, jetstream.ConsumerConfig{Durable: name}, 0)
	}
	for range 4 {
		s.publish(s.old, "INTEREST.0")
	}
	s.take(interest, jetstream.ConsumerConfig{Durable: "quick"}, 3)
	s.take(interest, jetstream.ConsumerConfig{Durable: "slow"}, 1)
	if !strings.HasPrefix(s.old.Conn().ConnectedServerVersion(), "2.9.") {
		s.fillNewKinds()
	}

	cache := fillStream(t, s.old, jetstream.StreamConfig{Name: "CACHE", Storage: jetstream.MemoryStorage}, 150)
	noError(t, cache.DeleteMsg(ctx, 70))
	s.take(cache, jetstream.ConsumerConfig{Durable: "reader"}, 148)
	s.take(fillStream(t, s.old, jetstream.StreamConfig{Name: "JOBS", Retention: jetstream.WorkQueuePolicy}, 5), jetstream.ConsumerConfig{Durable: "worker"}, 3, 2)
	noError(t, fillStream(t, s.old, jetstream.StreamConfig{Name: "PURGED"}, 4).Purge(ctx))
	fillStream(t, s.old, jetstream.StreamConfig{Name: "EMPTY"}, 0)
	for _, name := range []string{"GROWS", "READ", "EDITED", "ANEW"} {
		s.take(fillStream(t, s.old, jetstream.StreamConfig{Name: name, MaxAge: time.Hour}, 3), jetstream.ConsumerConfig{Durable: "reader"}, 1)
	}
	sealed := fillStream(t, s.old, jetstream.StreamConfig{Name: "SEALED"}, 3).CachedInfo().Config
	sealed.Sealed = true
	sealed.MaxMsgSize = 5 // below its messages
	_, err = s.old.UpdateStream(ctx, sealed)
	noError(t, err)

	kv, err := s.old.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "settings", History: 2})
	noError(t, err)
	for _, pair := range []string{"size=1", "colour=red", "colour=blue", "colour=green"} {
		key, value, _ := strings.Cut(pair, "=")
		_, err := kv.PutString(ctx, key, value)
		noError(t, err)
	}
	objects, err := s.old.CreateObjectStore(ctx, jetstream.ObjectStoreConfig{Bucket: "invoices"})
	noError(t, err)
	for _, fill := range []byte("ab") { // the second replaces the first
		_, err = objects.PutBytes(ctx, "1.pdf", bytes.Repeat([]byte{fill}, objectBytes))
		noError(t, err)
	}

	fillStream(t, s.old, jetstream.StreamConfig{Name: "EVENTS"}, 4)
	sources := []*jetstream.StreamSource{{Name: "EVENTS"}}
	s.create(jetstream.StreamConfig{Name: "BACKUP", Mirror: &jetstream.StreamSource{Name: "EVENTS"}})
	s.create(jetstream.StreamConfig{Name: "ALL", Sources: sources})
	s.create(jetstream.StreamConfig{Name: "CHAIN", Sources: []*jetstream.StreamSource{{Name: "ALL"}}})
	drained := s.create(jetstream.StreamConfig{Name: "DRAINED", Sources: sources})
	trimmed := s.create(jetstream.StreamConfig{Name: "TRIMMED", Sources: sources})
	for _, name := range followersOfEvents {
		s.waitForLastSeq(s.old, name, 4)
	}
	noError(t, drained.Purge(ctx))
	noError(t, trimmed.DeleteMsg(ctx, 4))
}

// fillNewKinds makes streams with settings that nats-server 2.9 lacks.
func (s copySite) fillNewKinds() {
	t, ctx := s.t, s.t.Context()
	packed := fillStream(t, s.old, jetstream.StreamConfig{Name: "PACKED", Compression: jetstream.S2Compression, FirstSeq: 100}, 3)
	s.take(packed, jetstream.ConsumerConfig{Durable: "paused", PauseUntil: new(time.Now().Add(time.Hour))}, 0)
	fillStream(t, s.old, jetstream.StreamConfig{Name: "TIMED", AllowMsgTTL: true, SubjectDeleteMarkerTTL: time.Hour, AllowMsgSchedules: true}, 2)
	_, err := s.old.Publish(ctx, "TIMED.ttl", nil, jetstream.WithMsgTTL(2*time.Hour))
	noError(t, err)
	fillStream(t, s.old, jetstream.StreamConfig{Name: "ASYNC", PersistMode: jetstream.AsyncPersistMode}, 2)
}

var followersOfEvents = []string{"BACKUP", "ALL", "CHAIN", "DRAINED", "TRIMMED"}

func rehearse(s copySite) {
	t := s.t
	before := s.describeOld()
	s.migrate("check", 1, "granted account "+s.account+" to admin", "ORDERS: unibus lacks it")
	requests := s.watchRequests(func() {
		s.migrate("copy", 0, "ORDERS: 9 messages, 5 consumers: copied, read back", "the copies are inert")
	})
	reads := regexp.MustCompile(`^\$JS\.API\.(CONSUMER\.LIST|STREAM\.(LIST|INFO|SNAPSHOT|MSG\.GET))\b`)
	// If a snapshot cannot be read, the copy falls back to single requests. Only the requests show that, so look for them.
	isWrong := func(subject string) bool {
		return !reads.MatchString(subject) || subject == "$JS.API.STREAM.MSG.GET.ORDERS"
	}
	if !slices.Contains(requests, "$JS.API.STREAM.SNAPSHOT.ORDERS") || slices.ContainsFunc(requests, isWrong) {
		t.Errorf("the old cluster has got %q", requests)
	}
	if after := s.describeOld(); !slices.Equal(before, after) {
		t.Errorf("the old cluster was\n%s\nand is\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
	}
	s.wantSame("ORDERS", "CACHE", "BACKUP", "ALL")
	if _, err := s.here.Publish(t.Context(), "ORDERS.0", nil); !errors.Is(err, jetstream.ErrNoStreamResponse) {
		t.Errorf("a message to a rehearsal's copy: %v", err)
	}
	worker, err := s.here.Consumer(t.Context(), "JOBS", "worker")
	noError(t, err)
	if m, err := worker.Next(jetstream.FetchMaxWait(time.Second)); err == nil {
		t.Errorf("a rehearsal's consumer delivers %s", m.Subject())
	}
	for _, name := range []string{"ORDERS", "BACKUP", "ALL"} {
		if c := s.stream(s.here, name).CachedInfo().Config; c.RePublish != nil || c.Mirror != nil || c.Sources != nil {
			t.Errorf("a rehearsal's copy has %+v", c)
		}
	}
	s.migrate("check", 1, "ORDERS: its copy is inert")
	s.wantDone("", map[string]string{"ORDERS": "unchanged", "CACHE": "unchanged", "ALL": "unchanged"})
}

func runFinal(s copySite) {
	t := s.t
	s.publish(s.old, "GROWS.0")
	s.take(s.stream(s.old, "READ"), jetstream.ConsumerConfig{Durable: "reader"}, 1)
	edited := s.stream(s.old, "EDITED").CachedInfo().Config
	edited.Description = "edited"
	_, err := s.old.UpdateStream(t.Context(), edited)
	noError(t, err)
	noError(t, s.old.DeleteStream(t.Context(), "ANEW")) // the same numbers, and other messages
	s.take(fillStream(t, s.old, jetstream.StreamConfig{Name: "ANEW", MaxAge: time.Hour}, 3), jetstream.ConsumerConfig{Durable: "reader"}, 1)
	before := s.describeOld()
	s.wantDone("--final", map[string]string{
		"GROWS": "copied", "READ": "copied", "EDITED": "copied", "ANEW": "copied", "BACKUP": "copied", "ALL": "copied",
		"JOBS":  "copied", // its unacknowledged job may have been delayed since
		"CACHE": "activated", "INTEREST": "activated", "KV_settings": "activated", "OBJ_invoices": "activated", "SEALED": "activated",
	})
	if after := s.describeOld(); !slices.Equal(before, after) {
		t.Errorf("the old cluster was\n%s\nand is\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
	}
}

func checkStreams(s copySite) {
	t, ctx := s.t, s.t.Context()
	for old := range s.old.ListStreams(ctx).Info() {
		name := old.Config.Name
		s.wantSame(name)
		here := s.stream(s.here, name).CachedInfo()
		describe := func(c jetstream.StreamConfig) string {
			return fmt.Sprint(c.Description, c.Subjects, c.Storage, c.Retention, c.MaxAge, c.MaxMsgSize, c.Sealed, c.RePublish, c.Mirror != nil,
				len(c.Sources), c.Compression, c.FirstSeq, c.SubjectDeleteMarkerTTL, c.AllowMsgSchedules)
		}
		if describe(here.Config) != describe(old.Config) || here.Config.Placement != nil || len(here.Cluster.Replicas) != 2 {
			t.Errorf("%s had %+v, and has %+v on %+v", name, old.Config, here.Config, here.Cluster)
		}
	}
	// A program may create its streams at each start, which the server allows only if they have the same settings.
	kv, err := s.here.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "settings", History: 2, Replicas: 3})
	noError(t, err)
	if entry, err := kv.Get(ctx, "colour"); err != nil || string(entry.Value()) != "green" {
		t.Errorf("the bucket: %v, %v", entry, err)
	}
	fillStream(t, s.here, jetstream.StreamConfig{Name: "GROWS", MaxAge: time.Hour, Replicas: 3}, 0)
	objects, err := s.here.ObjectStore(ctx, "invoices")
	noError(t, err)
	if data, err := objects.GetBytes(ctx, "1.pdf"); err != nil || !bytes.Equal(data, bytes.Repeat([]byte("b"), objectBytes)) {
		t.Errorf("the object has %d bytes: %v", len(data), err)
	}
}

// checkDisk searches the home of unibusctl, apart from the nodes.
func checkDisk(s copySite) {
	ledgers := 0
	noError(s.t, filepath.WalkDir(s.Dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || slices.Contains([]string{s.NodeDir(1), s.NodeDir(2), s.NodeDir(3)}, path) {
			return fs.SkipDir
		}
		if !entry.Type().IsRegular() {
			return nil
		}
		if data, _ := os.ReadFile(path); bytes.Contains(data, []byte(confidential)) {
			s.t.Errorf("%s has a message", path)
		}
		if strings.HasSuffix(path, ".copied-"+s.account) {
			ledgers++
		}
		return nil
	}))
	if ledgers != 1 {
		s.t.Errorf("the search has found %d lists of copies", ledgers)
	}
}

func checkMove(s copySite) {
	handle := "late-" + s.account
	late := s.In(s.t).AddUser(handle)
	mustRun(s.t, s.World, "account", "grant", s.account, handle)
	s.migrate("check", 0, "ORDERS billing", "unibus has all that the old cluster has", "1 of 2 users are connected", "not yet connected: "+handle)
	cluster.WaitReady(s.t, time.Minute, "a login", func() error {
		nc, err := s.In(s.t).Dial(1, nats.Nkey(late.Key().NKey(), late.Sign), nats.Token("APP_"+s.account))
		if err == nil {
			nc.Close()
		}
		return err
	})
	cluster.WaitFor(s.t, time.Minute, "the login in the check", func() error {
		if r := s.In(s.t).CLI(s.args("check", "--stream", "EMPTY")...); !strings.Contains(r.Stdout, "not connected now: "+handle+", last login") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})

	// Programs that were left behind are found, and a repeated final run fetches what they have done.
	s.publish(s.old, "GROWS.0")
	s.publish(s.old, "EVENTS.0")
	s.take(s.stream(s.old, "READ"), jetstream.ConsumerConfig{Durable: "reader"}, 1)
	for _, name := range followersOfEvents {
		s.waitForLastSeq(s.old, name, 5)
	}
	noError(s.t, s.stream(s.old, "DRAINED").Purge(s.t.Context()))
	noError(s.t, s.stream(s.old, "TRIMMED").DeleteMsg(s.t.Context(), 5))
	s.migrate("check", 1, "GROWS: since the copy, it has stored 1 message in the old cluster", "READ: since the copy, its consumer reader has moved on")
	s.migrate("copy --final --stream EVENTS", 1, "EVENTS: 5 messages, 0 consumers: refused", "would get them twice")
	s.wantDone("--final", map[string]string{"GROWS": "copied", "READ": "copied", "EVENTS": "copied", "CHAIN": "copied", "ORDERS": "unchanged"})
	s.migrate("check", 0)
}

func checkConsumers(s copySite, servers int) {
	s.wantLeft("ORDERS", "billing", 4, 5, 6, 7, 9, 10)
	if servers == 1 {
		s.wantLeft("ORDERS", "holes", 2, 4, 6, 7, 9, 10)
	} else { // a cluster does not tell which messages are unacknowledged
		s.wantLeft("ORDERS", "holes", 2, 3, 4, 5, 6, 7, 9, 10)
	}
	s.wantLeft("ORDERS", "filtered", 5)
	s.wantLeft("ORDERS", "late", 10)
	s.wantLeft("CACHE", "reader", 150)
	s.wantLeft("JOBS", "worker", 2, 4, 5)
	s.wantLeft("READ", "reader")
	s.wantLeft("INTEREST", "quick", 4)
	s.wantLeft("INTEREST", "slow", 2, 3, 4)
	deliveries, err := s.here.Conn().SubscribeSync("deliveries")
	noError(s.t, err)
	if m, err := deliveries.NextMsg(cluster.Patience); err != nil || m.Header.Get("Number") != "8" {
		s.t.Errorf("the push consumer begins with %+v, %v", m, err)
	}
	if paused, err := s.here.Consumer(s.t.Context(), "PACKED", "paused"); err == nil { // nats-server 2.9 has none
		if left := paused.CachedInfo().PauseRemaining; left <= 0 || left > time.Hour {
			s.t.Errorf("a consumer that was paused for an hour is so for %s", left)
		}
	}
	s.wantLeft("ANEW", "reader", 2, 3)
}

func checkFollowers(s copySite) {
	for last := uint64(6); last <= 7; last++ {
		s.publish(s.here, "EVENTS.new")
		for _, name := range followersOfEvents {
			s.waitForLastSeq(s.here, name, last)
			stream := s.stream(s.here, name)
			m, err := stream.GetMsg(s.t.Context(), last)
			if state := stream.CachedInfo().State; err != nil || state.LastSeq != last || m.Subject != "EVENTS.new" {
				s.t.Fatalf("%s has %+v, and as message %d: %+v, %v", name, state, last, m, err)
			}
		}
		if last == 6 { // another replica must know the position too
			_, err := s.here.Conn().Request("$JS.API.STREAM.LEADER.STEPDOWN.ALL", nil, cluster.Patience)
			noError(s.t, err)
		}
	}
}

func runFinalAgain(s copySite) {
	s.publish(s.here, "GROWS.here")
	s.wantDone("--final", map[string]string{"GROWS": "unchanged", "EVENTS": "unchanged", "JOBS": "unchanged"})
	s.migrate("check", 0, "6, last 6, 1 new")
	s.migrate("copy --stream GROWS", 0, "has activated the copies of GROWS,")
	for _, subject := range []string{"GROWS.old", "JOBS.old"} {
		s.publish(s.old, subject)
	}
	fillStream(s.t, s.old, jetstream.StreamConfig{Name: "FOREIGN"}, 2)
	fillStream(s.t, s.here, jetstream.StreamConfig{Name: "FOREIGN"}, 2)
	fillStream(s.t, s.old, jetstream.StreamConfig{Name: "UNUSED"}, 2)
	fillStream(s.t, s.here, jetstream.StreamConfig{Name: "UNUSED"}, 0)
	describe := func() []string {
		return slices.Concat(s.messages(s.here, "GROWS"), s.messages(s.here, "JOBS"), s.messages(s.here, "FOREIGN"))
	}
	before := describe()
	s.migrate("copy", 1, "GROWS: 6 messages, 1 consumer: left", "UNUSED: 2 messages, 0 consumers: left")
	s.migrate("copy --final", 1, "both sides were used since the copy", "not copied: FOREIGN, GROWS, JOBS\n", "UNUSED: 2 messages, 0 consumers: copied")
	s.migrate("check", 1, "FOREIGN: its message 1 is another in unibus")
	if !slices.Equal(before, describe()) {
		s.t.Error("a stream that a program has used was changed")
	}
	s.wantSame("UNUSED")
}

// Whatever stops a copy, it leaves no partial stream that could be taken for a whole stream, and a later run finishes it.
func TestMigrateCopyFaults(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	site := startBackupSite(t, "oldest", "pinned", "small disk=4MB memory=1MB")
	pinned := filepath.Join(site.Bin, "nats-server")
	oldest := startCopySite(t, site, "oldest", external.OldNATS(t), 1)
	s := startCopySite(t, site, "pinned", pinned, 1)
	for _, from := range []copySite{oldest, s} {
		from.run("in use/"+from.account, copyAmidWrites)
		from.run("interrupted/"+from.account, interruptCopy)
	}
	s.run("a message above max_payload", func(s copySite) {
		fillStream(s.t, s.old, jetstream.StreamConfig{Name: "HUGE"}, 1)
		_, err := s.old.Publish(s.t.Context(), "HUGE.1", make([]byte, 3<<19))
		noError(s.t, err)
		s.migrate("copy --final --stream HUGE", 1, "its message 2 has 1572864 bytes: the servers need max_payload: 2MB")
		s.migrate("check --stream HUGE", 1, "HUGE: unibus lacks it")
		s.migrate("copy --stream TYPO", 1, "has no stream TYPO")
	})
	s.run("logins with few rights", copyWithFewRights)
	s.run("a full account", func(s copySite) {
		s.account = "small"
		s.here = s.enter(s.t, 1, s.account)
		fillStream(s.t, s.old, jetstream.StreamConfig{Name: "RESERVES", MaxBytes: 2 << 20}, 1)
		fillStream(s.t, s.old, jetstream.StreamConfig{Name: "MEMORY", MaxBytes: 1 << 20, Storage: jetstream.MemoryStorage}, 1)
		fillStream(s.t, s.old, jetstream.StreamConfig{Name: "FITS", MaxBytes: 1 << 20}, 1)
		s.migrate("copy --final --stream BIG --stream FITS", 1, "account small is too small", "disk=")
		s.migrate("copy --final --stream RESERVES --stream MEMORY", 1, "it needs at least disk=10MB memory=7MB")
		fillStream(s.t, s.old, jetstream.StreamConfig{Name: "POPULAR", MaxConsumers: 900}, 1)
		s.migrate("copy --final --stream POPULAR", 1, "--consumers=900")
		if _, err := s.here.Stream(s.t.Context(), "FITS"); !errors.Is(err, jetstream.ErrStreamNotFound) {
			s.t.Errorf("a refused run has written something: %v", err)
		}
		s.migrate("copy --stream FITS", 0, "leaves the headroom")
		s.publish(s.old, "FITS.0")
		s.migrate("copy --final --stream FITS", 0, "copied") // there is no room for both copies
	})
	s.run("a dead node", func(s copySite) {
		noError(s.t, s.here.DeleteStream(s.t.Context(), "BIG"))
		streams := " --stream BIG --stream FITS"
		for n := range 6 { // the servers give each upload to a random node, for a while also to the dead one
			name := fmt.Sprint("SMALL", n)
			fillStream(s.t, s.old, jetstream.StreamConfig{Name: name}, 1)
			streams += " --stream " + name
		}
		cmd, output := s.startCopyOfBig()
		s.In(s.t).Kill(3)
		err := cmd.Wait()
		s.t.Logf("%v: %s", err, output)
		s.migrate("copy --final"+streams, 0, "n3 is down")
		s.migrate("check"+streams, 0)
		s.In(s.t).StartNode(3)
		eventually(s.t, "the third replica", func(context.Context) error {
			blocks, err := filepath.Glob(filepath.Join(s.StoreDir(3), "jetstream", "APP_pinned", "streams", "FITS", "msgs", "*.blk"))
			if len(blocks) == 0 {
				return errors.New("n3 has no block")
			}
			return err
		})
	})
}

// A login that cannot read streams is told so, and a login that may not take snapshots reads message by message.
func copyWithFewRights(s copySite) {
	conf := filepath.Join(s.t.TempDir(), "nats.conf")
	noError(s.t, os.WriteFile(conf, []byte(`accounts {
		CORE {users: [{user: core, password: p}]}
		SHOP {jetstream: enabled, users: [
			{user: publisher, password: p, permissions: {publish: "orders.>"}}
			{user: reader, password: p, permissions: {publish: {deny: "$JS.API.STREAM.SNAPSHOT.>"}}}
		]}
	}`), 0o600))
	address := external.StartPlainNATS(s.t, filepath.Join(s.Bin, "nats-server"), conf, "--jetstream", "--store_dir", s.t.TempDir())
	s.url = "nats://core:p@" + address
	s.migrate("copy", 1, "has no JetStream")
	s.url = "nats://publisher:p@" + address
	s.migrate("copy", 1, "Permissions Violation", "$JS.API.STREAM.LIST")
	s.url = "nats://reader:p@" + address
	nc, err := nats.Connect(s.url)
	noError(s.t, err)
	defer nc.Close()
	s.old, err = jetstream.New(nc)
	noError(s.t, err)
	fillStream(s.t, s.old, jetstream.StreamConfig{Name: "GUARDED"}, 40)
	s.migrate("copy --final", 0)
	s.wantSame("GUARDED")
}

func copyAmidWrites(s copySite) {
	fillStream(s.t, s.old, jetstream.StreamConfig{Name: "BUSY"}, 50)
	kv, err := s.old.CreateKeyValue(s.t.Context(), jetstream.KeyValueConfig{Bucket: "hot"})
	noError(s.t, err)
	writing, stop := context.WithCancel(s.t.Context())
	defer stop()
	var writers sync.WaitGroup
	writers.Go(func() {
		for n := 0; writing.Err() == nil; n++ {
			_, _ = s.old.Publish(writing, "BUSY.more", nil)
			_, _ = kv.PutString(writing, fmt.Sprint("key", n%5), "value")
			cluster.Wait(writing, 10*time.Millisecond)
		}
	})
	s.migrate("copy", 0)
	s.migrate("copy --final", 1, "programs still use BUSY, KV_hot in the old cluster")
	if _, err := s.here.Publish(s.t.Context(), "BUSY.0", nil); !errors.Is(err, jetstream.ErrNoStreamResponse) {
		s.t.Errorf("a message to a copy that is behind: %v", err)
	}
	stop()
	writers.Wait()
	s.migrate("copy --final", 0)
	s.wantSame("BUSY", "KV_hot")
	if messages := s.stream(s.old, "KV_hot").CachedInfo().State.Msgs; messages != 5 {
		s.t.Errorf("the old bucket has %d values of 5 keys", messages)
	}
}

// bigBytes is more than unibusctl may hold in memory.
const bigBytes = 160 << 20

// startCopyOfBig returns when a node has a part of the stream BIG.
func (s copySite) startCopyOfBig() (*exec.Cmd, *bytes.Buffer) {
	s.t.Helper()
	blocks := func() (found []string) {
		for _, i := range s.Nodes() {
			more, _ := filepath.Glob(filepath.Join(s.StoreDir(i), "jetstream", "APP_"+s.account, "streams", "BIG", "msgs", "*.blk"))
			for _, path := range more {
				if info, err := os.Stat(path); err == nil {
					found = append(found, fmt.Sprint(path, info.ModTime()))
				}
			}
		}
		return found
	}
	before := blocks()
	cmd := s.In(s.t).CLICommand(nil, s.args("copy", "--final", "--stream", "BIG")...)
	output := &bytes.Buffer{}
	cmd.Stdout, cmd.Stderr = output, output
	noError(s.t, cmd.Start())
	cluster.WaitFor(s.t, time.Minute, "the upload", func() error {
		if !slices.ContainsFunc(blocks(), func(block string) bool { return !slices.Contains(before, block) }) {
			return errors.New("no node has a new block")
		}
		return nil
	})
	return cmd, output
}

func interruptCopy(s copySite) {
	t := s.t
	fillStream(t, s.old, jetstream.StreamConfig{Name: "BIG"}, 0)
	random := rand.NewChaCha8([32]byte{})
	payload := make([]byte, 256<<10)
	for range bigBytes / len(payload) {
		_, _ = random.Read(payload)
		_, err := s.old.Publish(t.Context(), "BIG.0", payload)
		noError(t, err)
	}
	cmd, output := s.startCopyOfBig()
	noError(t, cmd.Process.Signal(os.Interrupt))
	if _ = cmd.Wait(); cmd.ProcessState.ExitCode() != 130 || !strings.Contains(output.String(), "the same command does the rest") {
		t.Errorf("after an interrupt: %v: %s", cmd.ProcessState, output)
	}
	s.migrate("check --stream BIG", 1, "BIG: unibus lacks it")
	cmd, _ = s.startCopyOfBig()
	noError(t, cmd.Process.Kill())
	_ = cmd.Wait()

	cmd = s.In(t).CLICommand(nil, s.args("copy", "--final")...)
	out, err := cmd.CombinedOutput()
	for _, line := range []string{"BIG: 640 messages, 0 consumers: copied, read back", "consumers: there already"} {
		if err != nil || !strings.Contains(string(out), line) {
			t.Errorf("%v; no %q in:\n%s", err, line, out)
		}
	}
	peak := cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss << 10
	if t.Logf("unibusctl has held %d MiB", peak>>20); peak >= bigBytes {
		t.Error("that is as much as the stream")
	}
	s.migrate("check", 0)
}
