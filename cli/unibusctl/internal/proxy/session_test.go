package proxy

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

const order = "PUB orders 2\r\nhi"

func respondToPings(p *peer, line string) bool {
	if line == "PING" {
		p.outbox <- pongLine
	}
	return line == "PING"
}

func TestProxyLeavesOnlyAFrozenNode(t *testing.T) {
	runScene(t, "frozen", func(s *scene) {
		program := s.connect("SUB a 1")
		pass(5 * time.Second)
		s.set(faults{withoutPong: "n1", withoutGreeting: "n1"})
		pass(4 * time.Second)
		program.want("INFO")
		pass(3 * time.Second)
		program.want("EOF")
		s.connect("PING").want("INFO", "PONG")
	})
	for name, f := range map[string]faults{
		"full connection": {withoutPong: "n1"},
		"full network":    {withoutPong: "n1 n2", withoutGreeting: "n1 n2"},
	} {
		runScene(t, name, func(s *scene) {
			program := s.connectWith(respondToPings, "SUB a 1")
			s.set(f)
			pass(110 * time.Second)
			program.want("INFO")
			pass(15 * time.Second)
			program.want("EOF")
		})
	}
	runScene(t, "heard on another link", func(s *scene) {
		program := s.connect("SUB a 1")
		s.connect("SUB b 1")
		s.set(faults{withoutPong: "n1", withoutGreeting: "n1"})
		for range 15 {
			s.lastLink().send(message("MSG b 1", "x"))
			pass(time.Second)
		}
		program.want("INFO")
	})
	runScene(t, "slow program", func(s *scene) {
		program := s.connectWith(func(_ *peer, line string) bool {
			return line == "slow" && tick.Pause(s.t.Context(), 15*time.Second) == nil
		}, "SUB a 1")
		s.set(faults{withoutGreeting: "n1"})
		s.lastLink().send(message("MSG a 1", "slow"))
		s.lastLink().send(message("MSG a 1", "x"))
		pass(18 * time.Second)
		program.want("INFO", "MSG a 1 4", message("MSG a 1", "x"))
	})
}

func TestOnlyTheNodeConfirmsAFlush(t *testing.T) {
	runScene(t, "behind a ping of the proxy", func(s *scene) {
		program := s.connect()
		node := s.lastLink()
		s.set(faults{withoutPong: "n1"})
		pass(2 * time.Second)
		program.send(order, "PING")
		node.send("PONG", "PING")
		node.want(order, "PONG")
		program.want("INFO")
		node.send("PONG")
		program.want("PONG")
	})
}

func TestNoPingCompletesACutMessage(t *testing.T) {
	var sent strings.Builder
	out := &sink{conn: &sent, buffers: newBufferPool()}
	const cut = "PUB a 6\r\nhi"
	_ = relay(out, newSource(strings.NewReader(cut)), nil, validateClientLine)
	if out.inject(staticOps(pingLine)); sent.String() != cut {
		t.Errorf("the node gets %q", sent.String())
	}
}

func TestOnlyASilentSubscriberIsClosed(t *testing.T) {
	runScene(t, "default", func(s *scene) {
		publisher := s.connect(order)
		alive := s.connectWith(respondToPings, "SUB jobs workers 1")
		dead := s.connect("SUB jobs workers 1")
		pass(59 * time.Second)
		dead.want("INFO", "PING", "PING")
		pass(3 * time.Second)
		dead.want("EOF")
		s.lastLink().want("SUB jobs workers 1", "EOF")
		pass(10 * time.Minute)
		publisher.want("INFO")
		alive.want("INFO")
	})
	runScene(t, "raised", func(s *scene) {
		s.options.PingMax = 3
		dead := s.connect("SUB jobs workers 1")
		pass(82 * time.Second)
		dead.want("INFO", "PING", "PING", "PING", "EOF")
	})
}

func TestOnlyARestingPublisherKeepsItsSocket(t *testing.T) {
	runScene(t, "resting", func(s *scene) {
		program := s.connect()
		for range 3 {
			program.send(order)
			s.lastLink().want(order)
			pass(2 * time.Second)
			s.lastLink().close()
			pass(0)
		}
		program.want("INFO")
		s.lastLink().close() // at once again
		program.want("EOF")
	})
	for name, c := range map[string]struct {
		earlier, last, login, clientCA string
	}{
		"subscriber":         {earlier: "SUB a 1\r\n"},
		"unconfirmed":        {last: order + "\r\n"},
		"half a message":     {last: "PUB a 9\r\nhi"},
		"revoked":            {login: "refused"},
		"suspended":          {login: sys.SuspendedAccount},
		"led to the rooms":   {login: "BUS"},
		"client certificate": {clientCA: "ca.crt"},
	} {
		runScene(t, name, func(s *scene) {
			s.listener.ClientCA = c.clientCA
			program := s.connect(c.earlier + order)
			pass(2 * time.Second)
			program.outbox <- c.last
			program.want("INFO")
			s.set(faults{login: c.login})
			s.lastLink().close()
			program.want("EOF")
		})
	}
}

func TestNewConsumersWaitOnlyAfterACrash(t *testing.T) {
	create := message("PUB $JS.API.CONSUMER.CREATE.S.c inbox", "{}")
	runScene(t, "crash", func(s *scene) {
		s.connect("SUB a 1")
		s.lastLink().close()
		pass(time.Second)
		s.connect("SUB inbox 1", create, order)
		pass(1900 * time.Millisecond)
		s.lastLink().want("SUB inbox 1", order)
		pass(200 * time.Millisecond)
		s.lastLink().want(create)
	})
	for name, end := range map[string]func(program, node *peer){
		"handover":      func(_, node *peer) { node.send(`INFO {"ldm":true}`); node.close() },
		"expiry":        func(_, node *peer) { node.send("-ERR 'User Authentication Expired'") },
		"program's end": func(program, _ *peer) { program.close() },
	} {
		runScene(t, name, func(s *scene) {
			end(s.connect("SUB a 1"), s.lastLink())
			pass(time.Second)
			s.connect("SUB inbox 1", create)
			s.lastLink().want("SUB inbox 1", create)
		})
	}
}

func TestNoGreetingWhileLoginsFail(t *testing.T) {
	runScene(t, "refused", func(s *scene) {
		s.set(faults{login: "refused"})
		s.connect("PING").want("INFO", "EOF")
		s.connect(order).want("EOF")
		s.set(faults{})
		s.connect("PING").want("INFO", "PONG")
	})
	runScene(t, "closed", func(s *scene) {
		s.set(faults{login: "closed"})
		library := s.connect()
		library.send("PING")
		hasty := s.connect(order)
		pass(6 * time.Second)
		library.want("INFO", "EOF")
		late := s.connect("PING")
		pass(6 * time.Second)
		late.want()
		s.set(faults{})
		pass(2 * time.Second)
		hasty.want("INFO")
		late.want("INFO", "PONG")
		s.links[0].want(order)
	})
	runScene(t, "undecided", func(s *scene) {
		s.set(faults{login: "closed"})
		for range 16 {
			s.connect(order).want("INFO")
		}
		s.connect(order).want()
	})
}

func TestBusyProgramCannotHoldUpAStop(t *testing.T) {
	runScene(t, "never reads", func(s *scene) {
		program := s.connect()
		s.stop()
		pass(100 * time.Millisecond)
		program.send(order)
		s.lastLink().want(order)
		for range 12 {
			pass(100 * time.Millisecond)
			program.send(order)
		}
		program.want("INFO", "EOF")
	})
}
