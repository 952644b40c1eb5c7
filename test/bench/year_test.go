package bench

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/roomkeys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A year of a team, in working days. Each day has a room for an incident.
const (
	yearDays          = 250
	yearPeople        = 50
	yearRooms         = 20 // durable rooms that stay
	yearMemberChanges = 350
	yearEntries       = 60_000
	yearMessages      = 1_000_000
	// keptDays is how long the team keeps the messages of an archived room: a month.
	keptDays = 21
	// keyDays is how long a key stays in a room that keeps its messages for a month, in days of
	// the calendar.
	keyDays = 37
	// dayDuration spreads the work: a server keeps the marks of its busiest minutes in memory.
	dayDuration = 6 * time.Second
	// memorySettleTime is the idle time before memory is measured. An idle Go program collects garbage
	// every two minutes, and needs several rounds to release memory.
	memorySettleTime = 7 * time.Minute
	// vault is the encrypted room of the whole team.
	vault = bus.RoomID("vault")
)

// year is a cluster on which a team works day after day.
type year struct {
	*world
	table
	released bool // its programs are those of an earlier commit
	days     int
	began    time.Time

	lead           *colleague // has made the encrypted room
	members        []*colleague
	writers        []*sdk.Conn
	permanentRooms []bus.RoomID
	audit          *audit.Writer

	initialRecords    map[string]uint64 // the records of users and rooms on the first day
	changes, messages int
	refused           map[string]int // by what was refused
	refusalReasons    map[string]error
}

// colleague is a member of the team with the clients that they use.
type colleague struct {
	*team.Person
	api  *sdk.Client
	keys *sdk.Keys
}

// TestYear simulates a year of a team of 50 in half an hour, with real user operations except for
// most audit entries. Nobody may be refused, and afterwards commands and an idle cluster must cost
// as much as at the start. It extrapolates the growth to five years and to 500 users.
// UNIBUS_YEAR_DAYS shortens the year, and UNIBUS_YEAR_OF names the commit to test.
func TestYear(t *testing.T) {
	tier.Long(t, tier.Alone, tier.Rotation)
	days := yearDays
	if text := os.Getenv("UNIBUS_YEAR_DAYS"); text != "" {
		var err error
		if days, err = strconv.Atoi(text); err != nil || days < 5 {
			t.Fatalf("UNIBUS_YEAR_DAYS=%s is not a number of days, at least 5", text)
		}
	}
	o := cluster.Options{Long: true, Env: map[cluster.Service]map[string]string{cluster.Membership: {
		// A working day passes in seconds, which must not trigger the rate limits.
		"UNIBUS_RATE_ROOM": "1000000:1000000", "UNIBUS_RATE_SENDER": "1000000:1000000",
		"UNIBUS_RATE_KEY": "100000:100000", "UNIBUS_RATE_ADDRESS": "100000:100000", "UNIBUS_MEMBER_LIMITS": "500:1000000:512MiB:2GiB",
	}}}
	commit := os.Getenv("UNIBUS_YEAR_OF")
	if commit != "" {
		o.Bin = cluster.Released(t, commit)
	}
	y := &year{world: newWorld(t, o), table: table{os.Stdout}, released: commit != "", days: days, refused: map[string]int{}, refusalReasons: map[string]error{}}
	y.head("%d of %d days of the programs of %s.", days, yearDays, cmp.Or(commit, "this build"))

	t.Run("live", func(t *testing.T) { y.forSubtest(t).simulate() })
	if t.Failed() {
		return
	}
	t.Run("refused", func(t *testing.T) { y.forSubtest(t).checkNobodyRefused() })
	t.Run("growth", func(t *testing.T) { y.forSubtest(t).checkForecast(t, o) })
	t.Run("commands", func(t *testing.T) { y.forSubtest(t).checkCommandSpeed() })
	t.Run("rest", func(t *testing.T) { y.forSubtest(t).checkIdleCost(o) })
}

func (y *year) forSubtest(t *testing.T) *year {
	y.world = &world{y.In(t)}
	return y
}

// eventsUntil is the share of a year's events that happens on the days up to this one.
func eventsUntil(all, day int) int { return all * (day + 1) / yearDays }

// simulate lets all days pass.
func (y *year) simulate() {
	y.setUp()
	y.began = time.Now()
	y.initialRecords = y.records()
	for day := range y.days {
		cluster.Wait(y.T.Context(), time.Until(y.began.Add(time.Duration(day)*dayDuration)))
		y.runIncident(day)
		for n := eventsUntil(yearMemberChanges, day-1); n < eventsUntil(yearMemberChanges, day); n++ {
			y.removeAndReadd(n)
		}
		y.publishDay(day)
		y.writeAuditEntries(day)
		if (day+1)%keptDays == 0 {
			y.T.Logf("%d days in %s, %d refusals", day+1, time.Since(y.began).Round(time.Second), len(y.refused))
		}
	}
	y.row("time for the year", "30 min", "%s", time.Since(y.began).Round(time.Second))
	y.row("changes of members in the encrypted room; messages", "", "%d; %d", y.changes, y.messages)
}

// setUp makes the team and the rooms that stay.
func (y *year) setUp() {
	y.members = y.registerTeam(y.world, yearPeople)
	y.lead = y.members[0]
	y.permanentRooms = y.createRooms(y.world, y.members)
	for _, c := range y.members[1:9] {
		y.writers = append(y.writers, y.Connect(y.T, c.Person, func(cfg *sdk.DialConfig) { cfg.API, cfg.Keys = c.api, c.keys }))
	}
	y.audit = audit.NewWriter(audit.Config{Conn: y.StoreConn, Instance: "unibusctl-direct", Admin: func(string) bool { return true }})
	ctx, stop := context.WithCancel(context.WithoutCancel(y.T.Context()))
	done := make(chan struct{})
	go func() { y.audit.Run(ctx); close(done) }()
	y.T.Cleanup(func() { stop(); <-done })
}

// registerTeam registers the people of the team in a cluster.
func (y *year) registerTeam(w *world, people int) (crew []*colleague) {
	for i := range people {
		c := &colleague{Person: w.AddUser(fmt.Sprintf("person-%d", i))}
		c.api = w.SDK(w.T, c.Person)
		var err error
		c.keys, err = sdk.NewKeys(sdk.KeysConfig{API: c.api, Identity: c.Identity(w.T), Trust: sdk.MemoryTrust()})
		if err == nil {
			_, err = c.keys.PublishEncryptionKey(w.T.Context())
		}
		if err != nil {
			w.T.Fatal(err)
		}
		crew = append(crew, c)
	}
	return crew
}

// createRooms makes the rooms that stay, with the whole team in each.
func (y *year) createRooms(w *world, crew []*colleague) (rooms []bus.RoomID) {
	o := bus.RoomOptions{Durable: true, Retention: bus.Retention{MinAgeSeconds: 1}}
	for i := range yearRooms {
		id := bus.RoomID(fmt.Sprintf("team-%d", i))
		w.AddRoom(id, w.Admin, o)
		rooms = append(rooms, id)
	}
	y.createEncryptedRoom(w, vault, crew)
	w.BulkLoad(func(put team.Put) {
		for _, id := range rooms {
			for _, c := range crew {
				put(stream.Members, string(id)+"."+c.Key().Hex(), record.Membership{
					V: record.MembershipVersion, Room: id, User: c.Key(), Role: bus.Writer, Status: bus.Present, AddedAt: time.Now().UTC().Truncate(time.Millisecond),
				})
			}
		}
	})
	w.Join(rooms[0], w.Admin, bus.Owner) // after it, every service knows the others
	return rooms
}

// createEncryptedRoom makes an encrypted room of the whole team, which the keepers own.
func (y *year) createEncryptedRoom(w *world, id bus.RoomID, crew []*colleague) {
	w.AddRoom(id, crew[0].Person, bus.RoomOptions{Durable: true, Encrypted: true, Retention: bus.Retention{MinAgeSeconds: 1}})
	var admit []sdk.Admission
	for i, c := range crew[1:] {
		role := bus.Writer
		if slices.Contains(encryptedRoomOwners, i+1) {
			role = bus.Owner
		}
		w.Join(id, c.Person, role)
		admit = append(admit, sdk.Admission{User: c.Key(), Role: role})
	}
	if done, err := crew[0].keys.Rekey(w.T.Context(), id, sdk.RekeyOptions{Admit: admit}); err != nil || done.Members != len(crew) {
		w.T.Fatalf("the key of room %s: %+v %v", id, done, err)
	}
}

// retry repeats an operation for up to a minute while the cluster is unavailable, and counts refusals.
func (y *year) retry(what string, do func(ctx context.Context) error) bool {
	ctx, cancel := context.WithTimeout(y.T.Context(), time.Minute)
	defer cancel()
	var err error
	_ = cluster.Poll(ctx, func(ctx context.Context) error {
		if err = do(ctx); bus.CodeOf(err) == bus.Unavailable {
			return err
		}
		return nil
	})
	if err != nil {
		if y.refused[what]++; y.refusalReasons[what] == nil {
			y.refusalReasons[what] = err
		}
	}
	return err == nil
}

// runIncident makes the room of a day, with a hook and some of the team, and archives that of the
// day before.
func (y *year) runIncident(day int) {
	id, owner := bus.RoomID(fmt.Sprintf("incident-%d", day)), y.members[10+day%3]
	keep := bus.Retention{MinAgeSeconds: 1}
	if !y.released && day < y.days-keptDays { // what the last days leave is there at the end
		keep.ArchivedSeconds = max(10, int64(keptDays*time.Since(y.began).Seconds()/float64(day+1)))
	}
	if day > 0 {
		before, by := bus.RoomID(fmt.Sprintf("incident-%d", day-1)), y.members[10+(day-1)%3]
		if _, err := by.api.Room(y.T.Context(), before); err == nil { // it was not refused
			y.retry("revoke a hook", func(ctx context.Context) error { _, err := by.api.RevokeHook(ctx, before, "alerts"); return err })
			y.retry("archive a room", func(ctx context.Context) error { _, err := by.api.ArchiveRoom(ctx, before, false); return err })
		}
	}
	if !y.retry("make a room for an incident", func(ctx context.Context) error {
		_, err := owner.api.CreateRoom(ctx, bus.NewRoom{Room: id, Durable: true, Retention: keep})
		if bus.CodeOf(err) == bus.Conflict && strings.Contains(err.Error(), "exists") { // the first answer was lost
			return nil
		}
		return err
	}) {
		return
	}
	y.retry("make a hook", func(ctx context.Context) error {
		_, err := owner.api.CreateHook(ctx, id, bus.NewHook{Name: "alerts"})
		return err
	})
	// Nobody may invite the same person more than three times in ten minutes, which here are
	// most of the year. So each day somebody else leads the incident, and calls three others.
	others, nth := y.members[20:], day/90*3+day%3
	leads := day / 3 % len(others)
	y.inviteAndAccept(id, owner, others[leads], bus.Owner)
	for i := range 3 {
		y.inviteAndAccept(id, others[leads], others[(leads+1+3*nth+i)%len(others)], bus.Writer)
	}
	conn := y.Connect(y.T, owner.Person, func(cfg *sdk.DialConfig) { cfg.API, cfg.Keys = owner.api, owner.keys })
	defer conn.Close()
	y.publish(conn, id, eventsUntil(yearMessages/5, day)-eventsUntil(yearMessages/5, day-1))
}

// inviteAndAccept has a member invite another one, who accepts.
func (y *year) inviteAndAccept(id bus.RoomID, by, who *colleague, role bus.RoomRole) {
	invited := false
	if y.retry("invite to a room", func(ctx context.Context) error {
		change, err := by.api.AdmitMember(ctx, id, who.Key().NKey(), bus.MemberGrant{Role: role})
		invited = invited || change.Invited
		return err
	}) && invited {
		y.retry("join a room", func(ctx context.Context) error { _, err := who.api.AcceptRoom(ctx, id); return err })
	}
}

// encryptedRoomOwners are those of the team who own the encrypted rooms.
var encryptedRoomOwners = []int{0, 9, 13, 14}

// removeAndReadd takes one of the team out of the encrypted room, and lets them in again. The owners
// take turns, for the reason in incident.
func (y *year) removeAndReadd(n int) {
	crew := y.members[15:]
	who, by := crew[n%len(crew)], y.members[encryptedRoomOwners[n/len(crew)%len(encryptedRoomOwners)]]
	if y.retry("remove from the encrypted room", func(ctx context.Context) error {
		_, err := by.api.RemoveMember(ctx, vault, who.Key().NKey())
		return err
	}) && y.retry("make another key", func(ctx context.Context) error {
		_, err := by.keys.Rekey(ctx, vault, sdk.RekeyOptions{})
		return err
	}) {
		y.changes++
	}
	invited := false
	if !y.retry("invite to the encrypted room", func(ctx context.Context) error {
		change, _, err := by.keys.AddMember(ctx, vault, who.Key().NKey(), bus.Writer)
		invited = invited || change.Invited
		return err
	}) {
		return
	}
	if invited {
		y.retry("join the encrypted room", func(ctx context.Context) error { _, err := who.keys.Accept(ctx, vault); return err })
		y.retry("make another key", func(ctx context.Context) error {
			_, err := by.keys.Rekey(ctx, vault, sdk.RekeyOptions{})
			return err
		})
	}
	y.changes++
}

// publishDay writes the messages of a day in the rooms that stay.
func (y *year) publishDay(day int) {
	each := (eventsUntil(yearMessages*4/5, day) - eventsUntil(yearMessages*4/5, day-1)) / len(y.writers)
	var writers sync.WaitGroup
	sent := make([]func(), len(y.writers))
	for i, conn := range y.writers {
		writers.Go(func() {
			sent[i] = y.publishAsync(conn, y.permanentRooms[(day*len(y.writers)+i)%len(y.permanentRooms)], each)
		})
	}
	writers.Wait()
	for _, count := range sent {
		count()
	}
	y.publish(y.writers[day%len(y.writers)], vault, 20)
}

func (y *year) publish(conn *sdk.Conn, id bus.RoomID, n int) { y.publishAsync(conn, id, n)() }

// publishAsync writes n messages. The returned function counts them, in the goroutine of the test.
func (y *year) publishAsync(conn *sdk.Conn, id bus.RoomID, n int) (count func()) {
	ctx, cancel := context.WithTimeout(y.T.Context(), 5*time.Minute)
	defer cancel()
	var room *sdk.Room
	err := cluster.Poll(ctx, func(ctx context.Context) (err error) {
		room, err = conn.Room(ctx, id)
		return err
	})
	if err != nil {
		return func() { y.retry("enter a room", func(context.Context) error { return fmt.Errorf("%s: %w", id, err) }) }
	}
	text := []byte(strings.Repeat("disk full on db-7. ", 10))
	under := make([]*sdk.PublishFuture, n)
	for i := range under {
		under[i] = room.PublishAsync(ctx, sdk.OutgoingMessage{Topic: "news", Data: text})
	}
	stored := 0
	for _, s := range under {
		_, e := s.Wait(ctx)
		if e == nil {
			stored++
		}
		err = cmp.Or(err, e)
	}
	return func() {
		if y.messages += stored; err != nil {
			y.refused["write a message"] += n - stored
			y.refusalReasons["write a message"] = cmp.Or(y.refusalReasons["write a message"], err)
		}
	}
}

// writeAuditEntries writes the entries of the audit that logins and changes of the whole team would leave on
// a day, beyond those that this test has caused.
func (y *year) writeAuditEntries(day int) {
	var writers sync.WaitGroup
	errs := make(chan error, 16)
	first := eventsUntil(yearEntries, day-1)
	n := eventsUntil(yearEntries, day) - eventsUntil(yearEntries, day-1)
	for i := range cap(errs) {
		writers.Go(func() {
			for e := first + i; e < first+n; e += cap(errs) {
				ctx, cancel := context.WithTimeout(y.T.Context(), time.Minute)
				err := y.audit.Record(ctx, bus.AuditEntry{
					Kind: bus.AuditOutcome, Action: "user.renew", Actor: y.members[e%len(y.members)].Key().NKey(), Request: strconv.Itoa(e), Detail: fmt.Sprintf("entry %d of the year", e),
					User: y.members[e/len(y.members)%len(y.members)].Key().NKey(), Result: "ok",
				})
				cancel()
				if err != nil {
					errs <- err
					return
				}
			}
		})
	}
	writers.Wait()
	select {
	case err := <-errs:
		y.T.Fatalf("the audit of day %d: %v", day, err)
	default:
	}
}

func (y *year) checkNobodyRefused() {
	if len(y.refused) == 0 {
		y.row("refused", "0", "0")
	}
	for _, what := range slices.Sorted(maps.Keys(y.refused)) {
		y.row("refused: "+what, "0", "%d", y.refused[what])
		y.T.Errorf("refused %d times: %s: %v", y.refused[what], what, y.refusalReasons[what])
	}
}

// timed runs a command, and returns its seconds.
func (y *year) timed(args ...string) float64 {
	y.T.Helper()
	began := time.Now()
	if r := y.CLI(args...); r.Code != 0 {
		y.T.Errorf("unibusctl %v: %+v", args, r)
	}
	return time.Since(began).Seconds()
}

// checkCommandSpeed compares commands in the cluster's old age with those in a new room.
func (y *year) checkCommandSpeed() {
	y.WriteAdminSeed(y.lead.Person)
	y.createEncryptedRoom(y.world, "fresh", y.members)
	pub := func(id bus.RoomID) float64 { return y.timed("room", "pub", string(id), "hello") }
	y.row("room pub in the encrypted room, by a new program", "", "%.2f s", pub(vault))
	pub("fresh")
	var old, fresh []float64
	for range 9 {
		old, fresh = append(old, pub(vault)), append(fresh, pub("fresh"))
	}
	ratio := median(old) / median(fresh)
	y.row("room pub in the encrypted room, and in a new one", "2.0x", "%.2f s, %.2f s: %.1fx", median(old), median(fresh), ratio)
	if ratio > 2 {
		y.T.Errorf("room pub takes %.1f times as long as in a new room: %v, %v", ratio, old, fresh)
	}

	y.WriteAdminSeed(y.Admin)
	var listed, whoami []float64
	for range 9 {
		listed = append(listed, y.timed("audit", "list", "--limit", "20"))
		whoami = append(whoami, y.timed("whoami"))
	}
	limit := max(0.3, 2*median(whoami)) // on a busy machine each program takes longer
	y.row("audit list --limit 20, and whoami", fmt.Sprintf("%.1f s", limit), "%.2f s, %.2f s", median(listed), median(whoami))
	if median(listed) > limit {
		y.T.Errorf("audit list takes %v s", listed)
	}
}

// bucketUsage returns the bytes of a stream of account CTRL.
func (y *year) bucketUsage(bucket string) (bytes, most float64) {
	y.T.Helper()
	js, err := jetstream.New(y.Ops())
	if err == nil {
		var s jetstream.Stream
		if s, err = js.Stream(y.T.Context(), stream.Name(bucket)); err == nil {
			return float64(s.CachedInfo().State.Bytes), float64(s.CachedInfo().Config.MaxBytes)
		}
	}
	y.T.Fatal(err)
	return 0, 0
}

// records returns how many revisions of each record of users and rooms are stored.
func (y *year) records() map[string]uint64 {
	y.T.Helper()
	s, err := stream.JetStream(y.Ops()).Stream(y.T.Context(), stream.Name(stream.Users))
	if err == nil {
		var info *jetstream.StreamInfo
		if info, err = s.Info(y.T.Context(), jetstream.WithSubjectFilter(stream.Subject(stream.Users, ">"))); err == nil {
			return info.State.Subjects
		}
	}
	y.T.Fatal(err)
	return nil
}

// addedBytes returns the bytes of the records that were not there on the first day. The others keep a
// number of revisions, so they do not grow for ever.
func (y *year) addedBytes() (bytes float64) {
	y.T.Helper()
	s, err := stream.JetStream(y.Ops()).Stream(y.T.Context(), stream.Name(stream.Users))
	for subject, revisions := range y.records() {
		if _, was := y.initialRecords[subject]; was || err != nil {
			continue
		}
		var m *jetstream.RawStreamMsg
		if m, err = s.GetLastMsgForSubject(y.T.Context(), subject); err == nil {
			bytes += float64(revisions) * float64(len(subject)+len(m.Data)+100) // and headers
		}
	}
	if err != nil {
		y.T.Fatal(err)
	}
	return bytes
}

// checkForecast computes from the growth of the records when they will be full, for teams with ten
// times as many people and events too. Members may fill 80 % of each bucket.
func (y *year) checkForecast(t *testing.T, o cluster.Options) {
	const mib = 1 << 20
	_, limitKeys := y.bucketUsage(stream.RoomKeys)
	_, limitUsers := y.bucketUsage(stream.Users)
	lists, keys := y.keysOfAYear()
	users := y.addedBytes() * yearDays / float64(y.days)
	var crowdLists, crowdKeys float64
	t.Run("crowd", func(t *testing.T) { crowdLists, crowdKeys = y.newLargeTeam(t, o).keysOfAYear() })
	for _, of := range []struct {
		what                string
		yearly, once, limit float64 // bytes: more each year, what is there at any time, and the size of the bucket
	}{
		{"keys of encrypted rooms, 50 people", lists, keys, limitKeys},
		{"  500 people in ten such rooms", 10 * lists, 10 * keys, limitKeys},
		{"  500 people in one room, with all changes of the ten", 10 * crowdLists, 10 * crowdKeys, limitKeys},
		{"records of users and rooms, 50 people", users, 0, limitUsers},
		{"  500 people", 10 * users, 0, limitUsers},
	} {
		full := max(0, (0.8*of.limit-of.once)/of.yearly)
		y.row(of.what, "", "%.0f MiB in 5 years", (5*of.yearly+of.once)/mib)
		y.row("  full, computed", "5 years", "after %.1f years", full)
		if full < 5 {
			y.T.Errorf("%s: full after %.1f years", of.what, full)
		}
	}
}

// newLargeTeam returns another cluster with an encrypted room of 500 members, in which 256 members have
// been replaced. That covers a full cycle of roster encodings.
func (y *year) newLargeTeam(t *testing.T, o cluster.Options) *year {
	const people, shifts = 10 * yearPeople, 128
	c := &year{world: newWorld(t, o), table: y.table, released: y.released}
	c.members = y.registerTeam(c.world, people+shifts)
	c.lead = c.members[0]
	y.createEncryptedRoom(c.world, vault, c.members[:people])
	rekey := func(admit ...sdk.Admission) {
		if _, err := c.lead.keys.Rekey(t.Context(), vault, sdk.RekeyOptions{Admit: admit}); err != nil {
			t.Fatal(err)
		}
	}
	began := time.Now()
	for n, who := range c.members[people:] {
		if _, err := c.lead.api.RemoveMember(t.Context(), vault, c.members[people-1-n].Key().NKey()); err != nil {
			t.Fatal(err)
		}
		rekey()
		c.Join(vault, who.Person, bus.Writer)
		rekey(sdk.Admission{User: who.Key(), Role: bus.Writer})
	}
	y.row("a change of members in a room of 500", "", "%.2f s", time.Since(began).Seconds()/(2*shifts))
	c.WriteAdminSeed(c.members[len(c.members)-1].Person)
	y.row("  room pub by the last who has joined", "", "%.2f s", c.timed("room", "pub", string(vault), "hello"))
	return c
}

// keysOfAYear returns the bytes that a year of changes in the encrypted room adds permanently, and
// the bytes that are stored at any time. To tell them apart, it removes the keys that a service
// would prune.
func (y *year) keysOfAYear() (lists, keys float64) {
	y.T.Helper()
	is, err := y.lead.keys.RoomStatus(y.T.Context(), vault)
	if err != nil {
		y.T.Fatal(err)
	}
	stored, _ := y.bucketUsage(stream.RoomKeys)
	left := stored
	if !y.released {
		y.AgeEpochs(vault, func(epoch uint64) time.Duration {
			if epoch == is.Epoch {
				return 0
			}
			return 365 * 24 * time.Hour
		})
		room, _, _ := y.Store.State().Room(vault)
		n, err := roomkeys.PruneKeys(y.T.Context(), y.Store, room,
			func(context.Context) (roomkeys.OldestContent, error) { return roomkeys.OldestContent{}, nil })
		if err != nil || n == 0 {
			y.T.Fatalf("%d keys of %d epochs are removed: %v", n, is.Epoch, err)
		}
		cluster.Wait(y.T.Context(), 15*time.Second) // their last revisions expire
		left, _ = y.bucketUsage(stream.RoomKeys)
	}
	passing := 0.0
	if left < stored {
		passing = (stored - left) / float64(is.Epoch-2) // the keys of two epochs have stayed
	}
	staying := stored/float64(is.Epoch) - passing
	y.row(fmt.Sprintf("each change of %d members stores", is.Members), "", "%.1f KiB", (staying+passing)/1024)
	y.row("  of that, what nobody ever removes", "", "%.1f KiB", staying/1024)
	return staying * 2 * yearMemberChanges, passing * 2 * yearMemberChanges * keyDays / 365
}

// checkIdleCost compares the cluster at rest with a new one that has the same open rooms.
func (y *year) checkIdleCost(o cluster.Options) {
	fresh := newWorld(y.T, o)
	crew := y.registerTeam(fresh, yearPeople)
	y.createRooms(fresh, crew)
	y.createEncryptedRoom(fresh, "fresh", crew)
	size := func(w *world) float64 {
		return w.memory(cluster.NATS) + w.memory(cluster.Membership) + w.memory(cluster.Authcallout)
	}
	var cpu, cpuFresh, memory, memoryFresh []float64
	cluster.Wait(y.T.Context(), memorySettleTime)
	for range 3 {
		both := measureIdleUsage(idleDuration, y.world, fresh)
		cpu, cpuFresh = append(cpu, both[0].cpu()), append(cpuFresh, both[1].cpu())
		memory, memoryFresh = append(memory, size(y.world)), append(memoryFresh, size(fresh))
	}
	for _, of := range []struct {
		what, unit string
		is, was    []float64
		maxRatio   float64
	}{
		{"CPU at rest", "ms/s", cpu, cpuFresh, 1.5},
		// nats-server keeps what its busiest minutes have left in the heap, which unibus cannot change.
		{"memory of a node", "MiB", memory, memoryFresh, 2},
	} {
		ratio := median(of.is) / median(of.was)
		y.row(of.what+", and that of a new cluster", fmt.Sprintf("%gx", of.maxRatio), "%.0f, %.0f %s: %.1fx", median(of.is), median(of.was), of.unit, ratio)
		if ratio > of.maxRatio {
			y.T.Errorf("%s is %.1f times that of a new cluster: %.0f, %.0f", of.what, ratio, of.is, of.was)
		}
	}
	for _, s := range []cluster.Service{cluster.NATS, cluster.Membership, cluster.Authcallout} {
		y.row("  of that, "+string(s), "", "%.0f, %.0f MiB", y.memory(s), fresh.memory(s))
	}
}
