package proxy

import (
	"fmt"
	"strings"
	"testing"
	"testing/iotest"
	"time"
)

const createStream = "PUB $JS.API.STREAM.CREATE.S inbox"

func refusalFor(sid, code int) string {
	return message(fmt.Sprint("MSG inbox ", sid), fmt.Sprintf(`{"error":{"err_code":%d,"description":"no"}}`, code))
}

// connectRaised returns a program that has subscribed to its inbox, and its node.
func (s *scene) connectRaised() (program, node *peer) {
	s.options.RaisesReplicas = true
	program = s.connect("SUB inbox 1")
	program.want("INFO")
	s.lastLink().want("SUB inbox 1")
	return program, s.lastLink()
}

func TestOnlyOneReplicaIsRaised(t *testing.T) {
	runScene(t, "with the flag", func(s *scene) {
		program, node := s.connectRaised()
		const withHeader, header = "HPUB $JS.API.STREAM.UPDATE.S inbox 12", "NATS/1.0\r\n\r\n"
		const exact = `{"max_age":32400000000000001,"num_replicas":%d,"subjects":["a.>"]}`
		program.send(message(createStream, fmt.Sprintf(exact, 1)), message(withHeader, header+"{}"))
		node.want(message(createStream, fmt.Sprintf(exact, 3)), message(withHeader, header+`{"num_replicas":3}`))
		for _, unchanged := range []string{
			message(createStream, `{"num_replicas": 2}`),
			message(createStream, `{"persist_mode": "async"}`),
			message(createStream, "null"),
			message(createStream, "{"),
			message("PUB copy.$JS.API.STREAM.CREATE.S inbox", "{}"),
			message("HPUB $JS.API.STREAM.CREATE.S inbox 3", "{}"),
		} {
			program.send(unchanged)
			node.want(unchanged)
		}
		for _, noReply := range []string{"PUB $JS.API.STREAM.CREATE.S", "PUB $JS.API.STREAM.UPDATE.S"} {
			program.send(message(noReply, "{}"))
			node.want(message(noReply, `{"num_replicas":3}`))
		}
		program.send(message(createStream, "{}"+strings.Repeat(" ", maxRequestSize)))
		node.want(message(createStream, `{"num_replicas":3}`))
	})
	runScene(t, "without it", func(s *scene) {
		s.connect("SUB inbox 1", message(createStream, "{}"))
		s.lastLink().want("SUB inbox 1", message(createStream, "{}"))
	})
}

// A request is sent with one replica only if its stream exists.
func TestRefusedRequestFallsBackOnce(t *testing.T) {
	original, raised := message(createStream, "{}"), message(createStream, `{"num_replicas":3}`)
	success := message("MSG inbox 1", "{}")
	for name, last := range map[string]string{"mended": success, "refused again": refusalFor(1, 10058)} {
		runScene(t, name, func(s *scene) {
			program, node := s.connectRaised()
			program.send(original)
			node.send("+OK", refusalFor(2, 10058), refusalFor(1, 10058))
			node.send("+OK", last)
			node.want(raised, original)
			program.want("+OK", last)
			if strings.Contains(s.lines.String(), `stream "S" has one replica`) != (last == success) {
				s.t.Errorf("the log has %q", s.lines.String())
			}
		})
	}
	runScene(t, "the stream is new", func(s *scene) {
		program, node := s.connectRaised()
		for _, response := range []string{
			success, refusalFor(1, 10047), refusalFor(1, 10005), refusalFor(1, 10008), message("MSG inbox 1", strings.Repeat("x", 9000)),
		} {
			program.send(original)
			node.send(response)
			node.want(raised)
			program.want(response)
		}
	})
	runScene(t, "inbox for one message", func(s *scene) {
		program, node := s.connectRaised()
		program.send("UNSUB 1 1", original)
		node.send(refusalFor(1, 10058))
		node.want("UNSUB 1 1", raised, "UNSUB 1", "SUB inbox 1", "UNSUB 1 1", original)
	})
	runScene(t, "consumer", func(s *scene) {
		const create = "PUB $JS.API.CONSUMER.DURABLE.CREATE.S.c inbox"
		single := message(create, `{"config":{"name":"c","num_replicas":1}}`)
		program, node := s.connectRaised()
		for _, code := range []int{10026, 10134} {
			program.send(single)
			node.send(refusalFor(1, code))
		}
		program.want(refusalFor(1, 10026))
		node.want(single, single, message(create, `{"config":{"name":"c"}}`))
	})
}

// An update is sent with one replica only if a probe has confirmed that the stream has one.
func TestRefusedUpdateNeverShrinksAStream(t *testing.T) {
	const update = "PUB $JS.API.STREAM.UPDATE.S inbox"
	original, raised := message(update, "{}"), message(update, `{"num_replicas":3}`)
	probe := message(update, `{"placement":{"cluster":"unibus proxy probe"}}`)
	for name, c := range map[string]struct {
		codes []int
		sent  []string
	}{
		"one replica":    {[]int{10047, 10005, 10052}, []string{raised, probe, original}},
		"three replicas": {[]int{10047, 10123, 10047}, []string{raised, probe, raised}},
		"unclear probe":  {[]int{10047, 10047, 10047}, []string{raised, probe, raised}},
		"no stream":      {[]int{10059}, []string{raised}},
	} {
		runScene(t, name, func(s *scene) {
			program, node := s.connectRaised()
			program.send(original)
			for _, code := range c.codes {
				node.send(refusalFor(1, code))
			}
			node.want(c.sent...)
			program.want(refusalFor(1, c.codes[len(c.codes)-1]))
		})
	}
}

// An interest stream is updated only with the replica count that a probe has confirmed, and never falls back to one replica.
func TestInterestUpdateKeepsReplicas(t *testing.T) {
	const update = "PUB $JS.API.STREAM.UPDATE.S inbox"
	original := message(update, `{"retention":"interest"}`)
	probe := func(replicas int, retention string) string {
		return message(update, fmt.Sprintf(`{"num_replicas":%d,"placement":{"cluster":"unibus proxy probe"},"retention":%q}`, replicas, retention))
	}
	runScene(t, "three replicas and two subscriptions", func(s *scene) {
		program, node := s.connectRaised()
		program.send(original)
		for _, code := range []int{10123, 10123, 10005} {
			node.send(refusalFor(1, code), refusalFor(2, code))
		}
		node.send(refusalFor(1, 10005))
		node.want(probe(1, "interest"), probe(1, "limits"), probe(3, "interest"), message(update, `{"num_replicas":3,"retention":"interest"}`))
		program.want(refusalFor(1, 10005))
	})
	runScene(t, "unusual requests", func(s *scene) {
		const rejected = `"num_replicas":1,"placement":{"cluster":"unibus proxy probe"},"retention":"interest"}`
		const noReply, withHeader, header = "PUB $JS.API.STREAM.UPDATE.S", "HPUB $JS.API.STREAM.UPDATE.S 12", "NATS/1.0\r\n\r\n"
		program, node := s.connectRaised()
		program.send(message(noReply, `{"retention":"interest"}`), message(withHeader, header+`{"retention":"interest"}`))
		node.want(message(noReply, "{"+rejected), message(withHeader, header+"{"+rejected))
		program.send(message(update, `{"Retention":"interest"}`))
		node.want(message(update, `{"Retention":"interest",`+rejected))
		program.send(message(update, `{"retention":"interest"}`+strings.Repeat(" ", maxRequestSize)))
		node.want(probe(1, "interest"))
		program.send(fmt.Sprint(update, " ", maxStreamRequestSize+1))
		node.want("EOF")
	})
	runScene(t, "no subscription", func(s *scene) {
		s.options.RaisesReplicas = true
		s.connect(original)
		s.lastLink().want(probe(1, "interest"))
	})
	runScene(t, "unexpected error", func(s *scene) {
		program, node := s.connectRaised()
		program.send(original)
		node.send(refusalFor(1, 10047))
		node.want(probe(1, "interest"))
		program.want(refusalFor(1, 10047))
	})
}

func TestFallbacksAreBounded(t *testing.T) {
	runScene(t, "without responses", func(s *scene) {
		r := newReplicaRaiser(s.log)
		for size, want := range map[int]int{0: 1024, 256 << 10: 16} {
			raised := 0
			for i := range want + 2 {
				call := request{reply: fmt.Sprint(i), payload: []byte(strings.Repeat(" ", size) + "{}\r\n")}
				raised += strings.Count(string(r.rewrite(call)), "num_replicas")
			}
			r.mu.Lock()
			remembered := len(r.pending)
			r.mu.Unlock()
			if raised != want+2 || remembered != want {
				s.t.Errorf("of %d requests of %d bytes, %d were raised and %d remembered", want+2, size, raised, remembered)
			}
			if pass(time.Minute); r.heldBytes.Load() != 0 {
				s.t.Errorf("%d bytes stay", r.heldBytes.Load())
			}
		}
	})
}

// A rewritten request has the right size, so that no payload becomes a login.
func FuzzRequests(f *testing.F) {
	f.Add(message(createStream, `{"name":"\r\nCONNECT {}"}`) + "\r\nCONNECT {}\r\n")
	f.Add(message("HPUB $JS.API.CONSUMER.CREATE.S inbox 2", `ab{"config":{"num_replicas":1}}`) + "\r\nUNSUB 1 1\r\n")
	f.Fuzz(func(t *testing.T, sent string) {
		p := newProxy(Listener{}, Login{}, Options{}, new(recorder))
		s := &session{proxy: p, link: new(link), replicaRaiser: newReplicaRaiser(p.log), in: newSource(iotest.OneByteReader(strings.NewReader(sent)))}
		var got strings.Builder
		_ = relay(&sink{conn: &got, buffers: p.buffers}, s.in, []byte("SUB inbox 1\r\n"), s.filterFromClient)
		if hasLogin(got.String()) {
			t.Fatalf("the node gets %q", got.String())
		}
	})
}
