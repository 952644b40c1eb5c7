package accounts

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// acrossConf lets stats read the streams of shop.
const acrossConf = `
jetstream {store_dir: %q}
accounts {
  shop {
    jetstream: enabled
    users: [{user: shop, password: pw}]
    exports: [{service: "$JS.API.CONSUMER.>", response_type: stream}, {stream: "copies.>"}, {service: "$JS.FC.>"}]
  }
  stats {
    jetstream: enabled
    users: [{user: stats, password: pw}]
    imports: [
      {service: {account: shop, subject: "$JS.API.CONSUMER.>"}, to: "JS.shop.API.CONSUMER.>"}
      {stream: {account: shop, subject: "copies.>"}}
      {service: {account: shop, subject: "$JS.FC.>"}}
    ]
  }
}`

// Mirrors and sources of streams in another account go on after the move without a gap or a repeat, whichever account is copied
// first, and also after a restart.
func TestMirrorsAcrossAccountsMove(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	t.Run("nats-server 2.9, readers first", func(t *testing.T) {
		s := startAcross(t, external.OldNATS(t))
		s.plan()
		s.migrate(3, "copy stats --final", "its origin ORDERS has no final copy: copy account shop")
		s.migrate(1, "check stats", "gets nothing from another account")
		s.migrate(0, "copy shop --final")
		s.finish()
	})
	t.Run("pinned, origins first", func(t *testing.T) {
		s := startAcross(t, filepath.Join(cluster.Binaries(t), "nats-server"))
		s.addNewerReaders()
		s.plan()
		s.migrate(0, "copy stats", "through the shared consumer to-stats-")
		s.migrate(0, "copy shop --final")
		s.finish()
	})
}

type acrossSite struct {
	move
	conf, old   string
	shop, stats jetstream.JetStream
	want        map[string]string // the bodies that each stream of stats has in the end
}

func startAcross(t *testing.T, server string) *acrossSite {
	s := &acrossSite{conf: writeOldFile(t, t.TempDir(), "old.conf", fmt.Sprintf(acrossConf, t.TempDir())), want: map[string]string{}}
	s.localCluster = startLocal(t)
	s.old = external.StartPlainNATS(t, server, s.conf)
	s.shop = jetStreamOf(t, connectPatiently(t, s.login("shop")))
	s.stats = jetStreamOf(t, connectPatiently(t, s.login("stats")))
	s.create(s.shop, "ORDERS", `"subjects":["orders.*"]`)
	s.publish("orders.a", "orders.b", "orders.c")
	s.addReader("MIRROR", `"mirror":{"name":"ORDERS",@}`, "a b c", "a b c d a")
	s.addReader("SOURCE", `"sources":[{"name":"ORDERS",@}]`, "a b c", "a b c d a")
	s.addReader("FILTERED", `"sources":[{"name":"ORDERS","filter_subject":"orders.a",@}]`, "a", "a a")
	s.addReader("LATE", `"mirror":{"name":"ORDERS","opt_start_seq":3,@}`, "c", "c d a")
	s.addReader("EMPTIED", `"sources":[{"name":"ORDERS",@}]`, "a b c", "d a")
	emptied, err := s.stats.Stream(t.Context(), "EMPTIED")
	noError(t, err)
	noError(t, emptied.Purge(t.Context()))
	return s
}

func (s *acrossSite) addNewerReaders() {
	s.addReader("RENAMED", `"sources":[{"name":"ORDERS","subject_transforms":[{"src":"orders.a","dest":"x"}],@}]`, "a", "a a")
	s.addReader("BEHIND", `"max_msgs":2,"discard":"new","sources":[{"name":"ORDERS",@}]`, "a b", "a b c d a")
	s.addReader("TIMED", `"sources":[{"name":"ORDERS","opt_start_time":"`+time.Now().Format(time.RFC3339Nano)+`",@}]`, "", "d a")
	s.request(s.shop, "CONSUMER.CREATE.ORDERS.own",
		`{"stream_name":"ORDERS","config":{"durable_name":"own","deliver_subject":"copies.own","ack_policy":"flow_control"}}`)
	s.addReader("DURABLE", `"sources":[{"name":"ORDERS","consumer":{"name":"own","deliver_subject":"copies.own"},@}]`, "a b c", "a b c d a")
	s.create(s.shop, "JOBS", `"subjects":["jobs.*"],"retention":"workqueue"`)
	s.publish("jobs.x")
	s.addReader("TAKEN", `"sources":[{"name":"JOBS",@}]`, "x", "x y")
	s.waitForBodies(s.shop, "JOBS", "")
}

func (s *acrossSite) login(account string) string { return "nats://" + account + ":pw@" + s.old }

func (s *acrossSite) plan() {
	s.move = s.moveAccess(s.conf + " --from " + s.login("shop") + " --from " + s.login("stats"))
}

// migrate runs a line whose second word is the account.
func (s *acrossSite) migrate(code int, line string, words ...string) {
	s.t.Helper()
	s.run(code, "migrate "+line+" --yes --from "+s.login(strings.Fields(line)[1]), words...)
}

func (s *acrossSite) finish() {
	t := s.t
	s.shop = jetStreamOf(t, s.connect(oldUser{name: "shop"}))
	s.stats = jetStreamOf(t, s.connect(oldUser{name: "stats"}))
	s.migrate(0, "copy stats --final")
	s.publish("orders.d")
	s.waitForBodies(s.stats, "SOURCE", "a b c d")
	for _, line := range []string{"copy shop --final", "copy stats --final", "check shop", "check stats"} {
		s.migrate(0, line)
	}
	if s.want["BEHIND"] != "" {
		s.publish("jobs.y")
		behind, err := s.stats.Stream(t.Context(), "BEHIND")
		noError(t, err)
		config := behind.CachedInfo().Config
		config.MaxMsgs = -1
		_, err = s.stats.UpdateStream(t.Context(), config)
		noError(t, err)
	}
	s.run(0, "local down")
	s.run(0, "local up")
	s.publish("orders.a")
	for name, want := range s.want {
		s.waitForBodies(s.stats, name, want)
	}
}

// addReader creates a stream in stats. In settings, @ stands for the way to shop.
func (s *acrossSite) addReader(name, settings, now, inTheEnd string) {
	s.t.Helper()
	s.create(s.stats, name, strings.Replace(settings, "@", `"external":{"api":"JS.shop.API","deliver":"copies"}`, 1))
	s.waitForBodies(s.stats, name, now)
	s.want[name] = inTheEnd
}

func (s *acrossSite) create(js jetstream.JetStream, name, settings string) {
	s.t.Helper()
	s.request(js, "STREAM.CREATE."+name, fmt.Sprintf(`{"name":%q,%s}`, name, settings))
}

func (s *acrossSite) request(js jetstream.JetStream, call, body string) {
	s.t.Helper()
	response, err := js.Conn().Request("$JS.API."+call, []byte(body), patience)
	noError(s.t, err)
	if strings.Contains(string(response.Data), `"err_code"`) {
		s.t.Fatalf("%s: %s", call, response.Data)
	}
}

// publish stores the last letter of each subject in shop.
func (s *acrossSite) publish(subjects ...string) {
	s.t.Helper()
	for _, subject := range subjects {
		// A Nats-Msg-Id would let the readers drop a repeat, so the publish waits for its stream and is sent once.
		cluster.WaitReady(s.t, time.Minute, "a leader of ORDERS", func() error {
			orders, err := s.shop.Stream(s.t.Context(), "ORDERS")
			if err == nil && orders.CachedInfo().Config.Replicas > 1 && orders.CachedInfo().Cluster.Leader == "" {
				return jetstream.ErrNoStreamResponse
			}
			return err
		})
		_, err := s.shop.Publish(s.t.Context(), subject, []byte(subject[len(subject)-1:]))
		noError(s.t, err)
	}
}

func (s *acrossSite) waitForBodies(js jetstream.JetStream, name, want string) {
	s.t.Helper()
	cluster.WaitFor(s.t, 3*time.Minute, name+" to have "+want, func() error {
		stream, err := js.Stream(s.t.Context(), name)
		if err != nil {
			return err
		}
		var bodies []string
		for state := stream.CachedInfo().State; state.Msgs > 0 && state.FirstSeq <= state.LastSeq; state.FirstSeq++ {
			m, err := stream.GetMsg(s.t.Context(), state.FirstSeq)
			if err != nil {
				return err
			}
			bodies = append(bodies, string(m.Data))
		}
		if got := strings.Join(bodies, " "); got != want {
			return fmt.Errorf("it has %q", got)
		}
		return nil
	})
}
