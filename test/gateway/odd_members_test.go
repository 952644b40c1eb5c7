package gateway

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const (
	sharedRoom = "shared"
	// oddPause keeps the odd members below a flood, which the threat model excepts.
	oddPause = 60 * time.Millisecond
)

// Values as JSON, from usual to extreme.
var (
	oddNumbers = []string{"0", "1", "2", "-1", "1000", "1000000000", "60000000000", "9223372036854775807", "-9223372036854775808", "1e30", "0.5", `"1"`, "null"}
	oddTimes   = []string{
		`"2026-01-01T00:00:00Z"`, `"2026-01-01T00:00:00+24:00"`, `"2026-01-01T00:00:00-23:59"`, `"0001-01-01T00:00:00Z"`, `"0001-01-02T00:00:00+01:00"`,
		`"1500-01-01T00:00:00Z"`, `"2262-04-12T00:00:00Z"`, `"9999-12-31T23:59:59Z"`, `"9999-12-30T23:00:00-05:00"`, `"soon"`,
	}
	oddTexts = []string{
		"a", "b", "odd.a", "odd.>", "odd.*", ">", "*", "", ".", "a..b", "é", "a b", "shared-work", "shared-odd", "unibus.dead.work.1", "unibus.retry.work.1",
		strings.Repeat("x", 64), strings.Repeat("x", 65), strings.Repeat("odd.", 15) + "a", strings.Repeat("x", 3000),
	}
)

// oddMember repeats every operation that it has, with arguments from the lists above.
type oddMember struct {
	*world
	*team.Person
	random *rand.Rand
	conns  []*client
	routes []string // "METHOD /path" of the API
	calls  atomic.Int64
}

func (m *oddMember) pick(values ...string) string { return values[m.random.IntN(len(values))] }

func (m *oddMember) filter() string {
	return `"store.` + sharedRoom + `.*.` + m.pick("odd.>", "odd.>", "odd.a", m.pick(oddTexts...)) + `"`
}

// object returns a JSON object with up to most of the fields.
func (m *oddMember) object(most int, fields map[string]string) string {
	names := slices.Sorted(maps.Keys(fields))
	var parts []string
	for _, i := range m.random.Perm(len(names))[:m.random.IntN(min(most, len(names))+1)] {
		parts = append(parts, fmt.Sprintf("%q:%s", names[i], fields[names[i]]))
	}
	return "{" + strings.Join(parts, ",") + "}"
}

func (m *oddMember) consumerConfig(name string) string {
	number := func() string { return m.pick(oddNumbers...) }
	start := m.pick(`"all"`, `"new"`, `"last"`, `"last_per_subject"`, `"by_start_sequence","opt_start_seq":`+number(),
		`"by_start_time","opt_start_time":`+m.pick(oddTimes...))
	more := m.object(3, map[string]string{
		"durable_name": `"` + name + `"`, "ack_policy": m.pick(`"none"`, `"all"`, `"explicit"`), "ack_wait": number(), "max_deliver": number(),
		"backoff": "[" + number() + "," + number() + "]", "replay_policy": m.pick(`"instant"`, `"original"`), "rate_limit_bps": number(),
		"max_waiting": number(), "max_ack_pending": number(), "flow_control": "true", "headers_only": "true", "max_batch": number(),
		"max_expires": number(), "max_bytes": number(), "idle_heartbeat": number(), "inactive_threshold": number(), "num_replicas": number(),
		"deliver_subject": `"` + protocol.InboxPrefix(m.Key()) + `.push"`, "deliver_group": `"a"`, "mem_storage": "true", "pause_until": m.pick(oddTimes...),
		"metadata": `{"unibus.start":"x","_nats.ver":"1","":"` + m.pick(oddTexts...) + `"}`, "description": `"` + m.pick(oddTexts...) + `"`,
	})
	more = strings.TrimSuffix(strings.Replace(more, "{", ",", 1), "}")
	return `{"stream_name":"ROOM_` + sharedRoom + `","config":{"filter_subject":` + m.filter() + `,"deliver_policy":` + start + strings.TrimSuffix(more, ",") + "}}"
}

func (m *oddMember) callJetStream(c *client) {
	const stream = "ROOM_" + sharedRoom
	name := m.pick("a", "b", "c", "d", "shared-odd")
	number := func() string { return m.pick(oddNumbers...) }
	get := m.object(2, map[string]string{"seq": number(), "last_by_subj": m.filter(), "next_by_subj": m.filter(), "start_time": m.pick(oddTimes...)})
	pull := m.object(3, map[string]string{"batch": number(), "max_bytes": number(), "expires": number(), "idle_heartbeat": number(), "no_wait": "true"})
	calls := [][2]string{
		{"CONSUMER.CREATE." + stream + "." + name, m.consumerConfig(name)},
		{"CONSUMER.CREATE." + stream + "." + name, m.consumerConfig(name)},
		{"CONSUMER.CREATE." + stream, m.consumerConfig(name)},
		{"CONSUMER.DELETE." + stream + "." + m.pick(name, "shared-work"), ""},
		{"CONSUMER.INFO." + stream + "." + m.pick(name, "shared-work"), ""},
		{"CONSUMER.MSG.NEXT." + stream + "." + name, pull},
		{"CONSUMER." + m.pick("NAMES.", "LIST.") + stream, m.object(1, map[string]string{"offset": number()})},
		{"CONSUMER." + m.pick("PAUSE.", "RESET.", "LEADER.STEPDOWN.") + stream + ".shared-work", "{}"},
		{"STREAM.INFO." + stream, m.object(3, map[string]string{"offset": number(), "subjects_filter": m.filter(), "deleted_details": "true"})},
		{m.pick("STREAM.MSG.GET.", "DIRECT.GET.") + stream, get},
		{m.pick("INFO", "STREAM.NAMES", "STREAM.LIST", "STREAM.PURGE."+stream, "STREAM.DELETE."+stream), ""},
	}
	call := calls[m.random.IntN(len(calls))]
	_ = c.nc.PublishRequest(c.apiSubject(call[0]), c.nc.NewInbox(), []byte(call[1])) // what it gets is its own affair
}

func (m *oddMember) publish(c *client) {
	topic := m.pick("odd.a", "odd.b", m.pick(oddTexts...))
	msg := nats.NewMsg(m.pick("room.", "room.", "ask.") + sharedRoom + "." + m.Key().NKey() + "." + topic)
	msg.Reply = m.pick("", c.nc.NewInbox(), "room."+sharedRoom+".x", "$JS.API.STREAM.DELETE.ROOM_"+sharedRoom)
	msg.Data = make([]byte, []int{0, 10, 10, 10, 1000, 50_000}[m.random.IntN(6)])
	for range m.random.IntN(3) {
		name := m.pick("Nats-Msg-Id", "Nats-Expected-Last-Sequence", "Nats-Expected-Stream", "Nats-Rollup", "Nats-TTL", "Nats-Batch-Id",
			protocol.OrderHeader, protocol.MessageIDHeader, bus.OriginalHeader, protocol.DeadLetterSeqHeader, "traceparent")
		msg.Header.Set(name, m.pick(m.pick(oddTexts...), m.pick(oddNumbers...), "s 9223372036854775807 1"))
	}
	_ = c.nc.PublishMsg(msg)
}

// acknowledge reports on jobs that the queue has not delivered. Delivered jobs are left out, because any writer may
// take and finish them.
func (m *oddMember) acknowledge(c *client) {
	consumer := m.pick(sharedRoom+"~shared-work", sharedRoom+"~shared-"+fmt.Sprint(m.random.IntN(500)), m.Key().NKey()+"~a")
	seq := m.pick("0", "100000000", "9223372036854775807", "18446744073709551615", "99999999999999999999")
	body := m.pick("", "+WPI", "+NXT", "+TERM "+m.pick(oddTexts...), `-NAK {"delay":`+m.pick(oddNumbers...)+"}")
	_ = c.nc.Publish("$JS.ACK.ROOM_"+sharedRoom+"."+consumer+".1."+seq+".1.1.0", []byte(body))
}

// callAPI uses a route of the OpenAPI document on the shared room and on the member itself.
func (m *oddMember) callAPI(ctx context.Context) {
	method, path, _ := strings.Cut(m.pick(m.routes...), " ")
	path = strings.NewReplacer(
		"{room}", sharedRoom, "{user}", m.Name, "{queue}", "work", "{consumer}", "shared-work", "{seq}", m.pick("1", "2", "50", "9007199254740991"),
	).Replace(path)
	for strings.Contains(path, "{") {
		path = path[:strings.Index(path, "{")] + m.pick("a", "b", strings.Repeat("x", 32)) + path[strings.Index(path, "}")+1:]
	}
	var body string
	switch {
	case method == http.MethodGet:
		path += "?" + m.pick("", "", "limit=1000", "after="+m.pick(oddNumbers[:9]...), "topic=odd.%3E", "newest=true", "since=0001-01-01T00:00:00Z")
	case strings.Contains(path, "/forwards/"):
		body = `{"next":` + m.pick(oddNumbers...) + `,"since":` + m.pick(oddTimes...) + `,"at":` + m.pick(oddTimes...) + "}"
	case path == "/v1/requests":
		body = `{"room":"` + sharedRoom + `","role":"` + m.pick("reader", "owner") + `","seconds":` + m.pick(oddNumbers...) + "}"
	case method != http.MethodDelete:
		body = m.object(2, map[string]string{"all": "true", "role": `"owner"`, "description": `"x"`, "expires_at": m.pick(oddTimes...)})
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	_, _ = m.API(m.random.IntN(3)+1, m.Person).Send(ctx, team.Request{Method: method, Path: path, Body: []byte(body)})
}

func (m *oddMember) run(ctx context.Context) {
	for ctx.Err() == nil {
		switch c := m.conns[m.random.IntN(len(m.conns))]; m.random.IntN(6) {
		case 0:
			m.publish(c)
		case 1:
			m.acknowledge(c)
		case 2:
			m.callAPI(ctx)
		default:
			m.callJetStream(c)
		}
		m.calls.Add(1)
		cluster.Wait(ctx, oddPause)
	}
}

// runOddHook posts to a webhook, and reads with a read token.
func (w *world) runOddHook(ctx context.Context, random *rand.Rand, writes, reads string) {
	m := &oddMember{random: random}
	for ctx.Err() == nil {
		q := team.Request{Method: http.MethodPost, Path: "/hooks", Header: http.Header{"Authorization": {"Bearer " + writes}}}
		q.Body = []byte(m.pick("text", "", "{", `{"alerts":[{"startsAt":`+m.pick(oddTimes...)+`,"labels":null}]}`, strings.Repeat("[", 20_000), "\xff\x00"))
		q.Header.Set("Content-Type", m.pick("text/plain", "application/json", "application/x-www-form-urlencoded"))
		q.Header.Set("Idempotency-Key", m.pick(oddTexts...))
		if random.IntN(2) == 0 {
			q = team.Request{Method: http.MethodGet, Path: "/read?wait=0&from=" + m.pick(oddNumbers[:9]...), Header: http.Header{"Authorization": {"Bearer " + reads}}}
		}
		_, _ = w.API(random.IntN(3)+1, nil).Send(ctx, q)
		cluster.Wait(ctx, 2*oddPause)
	}
}

// roomRoutes returns the routes of the API that concern a room. It includes the route for leaving only if mayLeave is set.
func roomRoutes(t *testing.T, w *world, mayLeave bool) (routes []string) {
	var doc struct {
		Paths map[string]map[string]json.RawMessage
	}
	must(w.API(1, nil).Send(t.Context(), team.Request{Method: http.MethodGet, Path: "/openapi.json"}))(t).Decode(t, &doc)
	const leave = "DELETE /v1/rooms/{room}/members/{user}"
	for path, methods := range doc.Paths {
		for method := range methods {
			route := strings.ToUpper(method) + " " + path
			if isAboutRoom := strings.Contains(path, "{room}") || path == "/v1/requests"; isAboutRoom && route != leave {
				routes = append(routes, route)
			}
		}
	}
	if slices.Sort(routes); mayLeave {
		routes = append(routes, slices.Repeat([]string{leave}, len(routes))...)
	}
	return routes
}

// A reader, a writer, a limited host, a webhook and a former member repeat every operation that they have, with valid, odd and extreme
// arguments. Meanwhile another member's jobs are all stored and run, a subscriber misses none, and each removal is confirmed.
func TestOddMembersHarmNobody(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	rounds := 8
	if cluster.Full {
		rounds = 40
	}
	w := startWorld(t, cluster.Options{Long: true})
	w.AddRoom(sharedRoom, w.Admin, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 256 << 20, Jobs: true}})
	admin := w.SDK(t, w.Admin)
	reader := w.addMember("reader", sharedRoom, bus.Reader)
	writer := w.addMember("writer", sharedRoom, bus.Writer)
	host := w.addMember("host", sharedRoom, bus.Writer)
	former := w.addMember("former", sharedRoom, bus.Writer)
	w.limit(t, sharedRoom, host, &bus.TopicPermissions{Subscribe: []string{"odd.>"}, Publish: []string{"odd.>"}})
	w.remove(t, sharedRoom, former)
	hook := must(admin.CreateHook(t.Context(), sharedRoom, bus.NewHook{Name: "odd"}))(t).Secret
	token := must(admin.CreateHook(t.Context(), sharedRoom, bus.NewHook{Name: "reads", Reads: true}))(t).Secret

	var done, heard sync.Map
	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	must(w.OpenRoom(t, w.Admin, sharedRoom).CreateQueue(ctx, sdk.QueueConfig{Name: "work", AckWait: 5 * time.Second, MaxDeliver: -1}))(t)
	room := w.OpenRoom(t, w.addMember("good", sharedRoom, bus.Writer), sharedRoom)
	queue := must(room.Queue(ctx, "work"))(t)
	defer must(room.Subscribe(ctx, sdk.SubscribeOptions{Topic: "work"}, func(m sdk.Message) { heard.Store(m.Seq, true) }))(t).Unsubscribe()
	running.Go(func() {
		if err := queue.Consume(ctx, sdk.ConsumeOptions{}, func(job *sdk.Job) {
			done.Store(job.Seq, true)
			_ = job.Ack(ctx) // otherwise it comes again
		}); err != nil {
			t.Errorf("the worker has ended: %v", err)
		}
	})

	var odd []*oddMember
	for i, p := range []*team.Person{reader, writer, host, former} {
		m := &oddMember{world: w, Person: p, random: rand.New(rand.NewPCG(tier.Seed(t), uint64(i))), routes: roomRoutes(t, w, p == former)}
		for _, node := range w.Nodes() {
			c := w.connect(t, node, p)
			defer c.nc.Close()
			must(c.nc.Subscribe(protocol.InboxPrefix(p.Key())+".>", func(*nats.Msg) {}))(t)
			m.conns = append(m.conns, c)
		}
		odd = append(odd, m)
		running.Go(func() { m.run(ctx) })
	}
	random := rand.New(rand.NewPCG(tier.Seed(t), 9))
	running.Go(func() { w.runOddHook(ctx, random, hook, token) })

	for round := range rounds {
		leaver := w.addMember(fmt.Sprint("leaver-", round), sharedRoom, bus.Writer)
		own := w.connect(t, round%3+1, leaver)
		own.create(t, sharedRoom, jetstream.ConsumerConfig{Durable: "mine"})
		var jobs []uint64
		for range 30 {
			limited, cancel := context.WithTimeout(ctx, 15*time.Second) // longer than an election
			jobs = append(jobs, must(room.Publish(limited, "work", []byte("job")))(t))
			cancel()
			cluster.Wait(ctx, 100*time.Millisecond)
		}
		w.remove(t, sharedRoom, leaver)
		own.nc.Close()
		cluster.WaitFor(t, patience, "the jobs to be done and heard", func() error {
			for _, seq := range jobs {
				_, isDone := done.Load(seq)
				if _, isHeard := heard.Load(seq); !isDone || !isHeard {
					return fmt.Errorf("job %d: done %t, heard %t", seq, isDone, isHeard)
				}
			}
			return nil
		})
	}
	if info := must(queue.Info(ctx))(t); info.DeadLetters+int(info.LostJobs) > 0 || info.Paused {
		t.Errorf("the queue is %+v", info)
	}
	for _, m := range odd {
		t.Logf("%s has made %d calls", m.Name, m.calls.Load())
		if m.calls.Load() < int64(10*rounds) {
			t.Errorf("%s has hardly done anything", m.Name)
		}
	}
	if !slices.ContainsFunc(w.serverConsumers(t, sharedRoom), func(name string) bool { return strings.HasPrefix(name, host.Key().NKey()) }) {
		t.Error("none of the host's odd consumers was accepted")
	}
}
