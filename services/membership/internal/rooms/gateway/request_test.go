package gateway

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access/accesstest"
)

// Only the allowed calls are parsed, and only with names and fields that the gateway knows.
func TestParseCall(t *testing.T) {
	for _, tt := range []struct {
		api, body string
		op        operation
		consumer  string
		refusal   string
	}{
		{"INFO", "", opAccountInfo, "", ""},
		{"STREAM.LIST", `{"offset":256}`, opStreamList, "", ""},
		{"STREAM.INFO.ROOM_ops", `{"subjects_filter":">"}`, opStreamInfo, "", ""},
		{"DIRECT.GET.ROOM_ops.store.ops.*.x", "", opDirectGet, "", ""},
		{"CONSUMER.CREATE.ROOM_ops.mine.store.ops.>", `{"config":{"name":"mine"}}`, opConsumerCreate, "mine", ""},
		{"CONSUMER.CREATE.ROOM_ops", `{"config":{"durable_name":"shared-jobs"}}`, opConsumerCreate, "shared-jobs", ""},
		{"CONSUMER.CREATE.ROOM_ops", `{"config":{"priority_policy":"none","sample_freq":""}}`, opConsumerCreate, "", ""},
		{"CONSUMER.DURABLE.CREATE.ROOM_ops.mine", `{"config":{"durable_name":"shared-x"}}`, opConsumerCreate, "mine", "different"},
		{"CONSUMER.CREATE.ROOM_ops.mine", `{"config":{"of_the_future":1}}`, opConsumerCreate, "", "unknown field"},
		{"CONSUMER.CREATE.ROOM_ops.mine", `{"config":{"name":"` + strings.Repeat("x", 4096) + `"}}`, opConsumerCreate, "", "4096 bytes"},
		{"DIRECT.GET.ROOM_ops", `{"multi_last":["store.ops.>"]}`, opDirectGet, "", "unknown field"},
		{"CONSUMER.INFO.ROOM_ops.U~mine", "", opConsumerInfo, "U~mine", "the name of a consumer"},
		{"CONSUMER.DELETE.ROOM_ops.a.b", "", opConsumerDelete, "a.b", "the name of a consumer"},
		{"CONSUMER.DELETE.ROOM_ops", "", opConsumerDelete, "", "the name of a consumer"},
		{"STREAM.INFO.KV_UNIBUS_users", "", opStreamInfo, "", "stream not found"},
		{"STREAM.INFO.ROOM_*", "", opStreamInfo, "", "stream not found"},
		{"STREAM.INFO.ROOM_ops.x", "", opStreamInfo, "", "stream not found"},
		{"STREAM.PURGE.ROOM_ops", "", opUnknown, "", "not available"},
		{"CONSUMER.LEADER.STEPDOWN.ROOM_ops.mine", "", opUnknown, "", "not available"},
	} {
		c, err := parseCall(tt.api, []byte(tt.body))
		if c.op != tt.op || c.consumer != tt.consumer || (err == nil) != (tt.refusal == "") || (err != nil &&
			!strings.Contains(err.Error(), tt.refusal)) {
			t.Errorf("%s %.60s: %s of %q, %v", tt.api, tt.body, c.op, c.consumer, err)
		}
	}
}

// Every pull that may wait ends within a minute, and has a heartbeat that the server accepts.
func TestParsePull(t *testing.T) {
	for body, want := range map[string]pullRequest{
		"":                                  {Batch: 1, Expires: time.Minute},
		" 25 ":                              {Batch: 25, Expires: time.Minute},
		`{"batch":-4,"no_wait":true}`:       {Batch: 1, NoWait: true},
		`{"expires":1000,"group":"x"}`:      {Batch: 1, Expires: 1000},
		`{"expires":-1,"idle_heartbeat":1}`: {Batch: 1, Expires: time.Minute, Heartbeat: 100 * time.Millisecond},
		`{"batch":9,"max_bytes":7,"expires":3600000000000,"idle_heartbeat":1800000000000}`: {
			Batch: 9, MaxBytes: 7, Expires: time.Minute, Heartbeat: 30 * time.Second,
		},
	} {
		_, got, err := parsePull("ROOM_ops.mine", []byte(body))
		var sent pullRequest
		if err != nil || got != want || json.Unmarshal(got.appendJSON(nil), &sent) != nil || sent != want {
			t.Errorf("%s: %+v, sent as %+v, %v; want %+v", body, got, sent, err, want)
		}
	}
}

func TestParseAck(t *testing.T) {
	const numbers = ".1.2.3.1798272657451088842.0"
	for _, tt := range []struct {
		subject, body string
		want          bool
	}{
		{"reply.U.mine.ack.n1.ROOM_ops" + numbers, "", true},
		{"reply.ops.shared-jobs.ack.n1.ROOM_ops" + numbers, `-NAK {"delay":1000}`, true},
		{"reply.ops.shared-jobs.ack.n1.ROOM_ops" + numbers, "+TERM a reason", true},
		{"reply.ops.shared-jobs.ack.n1.ROOM_ops" + numbers, "+TERM " + strings.Repeat("x", 512), false},
		{"reply.U.mine.ack.n1.ROOM_ops" + numbers, "+NXT", false},
		{"reply.lab.shared-jobs.ack.n1.ROOM_ops" + numbers, "", false},
		{"reply.U.mine.ack.n1.OBJ_UNIBUS_blobs" + numbers, "", false},
		{"reply.U.*.ack.n1.ROOM_ops" + numbers, "", false},
		{"reply.U.mine.ack.n1.ROOM_ops.1.2.3.4.>", "", false},
	} {
		if _, ok := parseAck(tt.subject, []byte(tt.body)); ok != tt.want {
			t.Errorf("%s %.20s: %v", tt.subject, tt.body, ok)
		}
	}
}

// Each consumed message has an ack, so parsing one must not allocate.
func TestAckPathAllocatesNothing(t *testing.T) {
	body := []byte("+ACK")
	if n := testing.AllocsPerRun(10, func() {
		if _, ok := parseAck("reply.U.mine.ack.n1.ROOM_ops.1.2.3.4.0", body); !ok || inboxOwner("_INBOX_U.a.b") != "U" {
			t.Fatal("refused")
		}
	}); n > 0 {
		t.Errorf("%v allocations", n)
	}
}

// Whatever a user sends, what the gateway would pass on names one stream of a room, and a consumer of that user or room,
// and delivers only into the user's inbox.
func FuzzRequest(f *testing.F) {
	pair, _ := nkeys.FromRawSeed(nkeys.PrefixByteUser, nkeys.AlgEd25519, make([]byte, 32))
	nkey, _ := pair.PublicKey()
	user, err := bus.ParseUserKey(nkey)
	if err != nil {
		f.Fatal(err)
	}
	inbox := protocol.InboxPrefix(user) + ".a"
	f.Add("CONSUMER.CREATE.ROOM_ops.mine", `{"config":{"deliver_subject":"`+inbox+`","filter_subjects":["store.ops.*.x"]}}`, inbox)
	f.Add("CONSUMER.CREATE.ROOM_ops", `{"config":{"durable_name":"shared-x","Deliver_Subject":"room.x"},"action":"update"}`, inbox+".*")
	f.Add("CONSUMER.MSG.NEXT.ROOM_ops.mine", `{"batch":3,"expires":5}`, inbox+"..b")
	f.Add("DIRECT.GET.ROOM_ops.store.ops.>", "", "_INBOX_.a")
	f.Add("shared-x.ack.n1.ROOM_ops.1.2.3.4.5", "-NAK", "")
	f.Fuzz(func(t *testing.T, api, body, reply string) {
		if got, want := inboxOwner(reply) == nkey, protocol.IsOwnInbox(user, reply); got != want {
			t.Fatalf("%q is in the inbox: %v, want %v", reply, got, want)
		}
		checkNames := func(room bus.RoomID, consumer string) {
			if _, err := bus.ParseRoomID(string(room)); err != nil || strings.ContainsAny(consumer, ".*>~/\\ \t\r\n") {
				t.Fatalf("accepts the room %q and the consumer %q", room, consumer)
			}
		}
		if a, ok := parseAck("reply."+nkey+"."+api, []byte(body)); ok {
			if checkNames(a.room, a.consumer.name); a.consumer.owner != nkey || strings.HasPrefix(body, "+NXT") {
				t.Fatalf("accepts the ack %+v", a)
			}
		}
		if c, pull, err := parsePull(strings.TrimPrefix(api, pullPrefix), []byte(body)); err == nil {
			if checkNames(c.room, c.consumer); pull.Expires > time.Minute || (pull.Expires <= 0 && !pull.NoWait) ||
				2*pull.Heartbeat > pull.Expires {
				t.Fatalf("accepts the pull %+v", pull)
			}
		}
		c, err := parseCall(api, []byte(body))
		if err != nil || c.op <= opStreamList {
			return
		}
		if checkNames(c.room, c.consumer); c.create == nil {
			return
		}
		name := resolveConsumer(nkey, c.room, c.consumer)
		config, err := checkConsumerConfig(c.create.Config, c.room, name)
		if err != nil {
			return
		}
		if config.Name != name.String() || (config.Durable != "" && config.Durable != config.Name) || config.Direct ||
			(config.DeliverSubject != "" && (name.isShared() || !protocol.IsOwnInbox(user, config.DeliverSubject))) {
			t.Fatalf("accepts %+v", config)
		}
	})
}

func TestOverlapsRoom(t *testing.T) {
	for subject, want := range map[string]bool{
		">": true, "store.>": true, "*.*.x": true, "store.ops.*.jobs": true,
		"store": false, "store.ops": false, "store.lab.>": false, "room.ops.>": false,
	} {
		if overlapsRoom(subject, "ops") != want {
			t.Errorf("%s: want %v", subject, want)
		}
	}
}

// A limiter allows its burst, refills with time, and keeps users apart.
func TestLimiter(t *testing.T) {
	l, ann, bob, now := newLimiter(2, 3), accesstest.Key(t), accesstest.Key(t), time.Now()
	count := func(user bus.UserKey, at time.Time) (n int) {
		for l.hasToken(user, at) && l.allow(user, at) {
			n++
		}
		return n
	}
	got := [...]int{count(ann, now), count(bob, now), count(ann, now.Add(time.Second)), count(ann, now.Add(time.Hour))}
	if got != [...]int{3, 3, 2, 3} {
		t.Errorf("allowed %v", got)
	}
}
