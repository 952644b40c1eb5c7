package proxy

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"
)

const (
	// watchInterval is how often the proxy measures the silence of both sides, and decides whether to ping the node.
	watchInterval = time.Second
	// suspectSilence is when the proxy begins to check whether a node is frozen.
	suspectSilence = 3 * time.Second
	// maxNodeSilence ends a link whose node is not found frozen, as when a firewall has forgotten the connection.
	maxNodeSilence = 2 * time.Minute

	// programPingInterval and DefaultPingMax are the nodes' ping_interval and ping_max. A node takes the proxy's pings for the
	// program's, so the proxy has to apply these itself.
	programPingInterval = 20 * time.Second
	DefaultPingMax      = 2
)

// silenceMeter measures how long one read of a source has waited. So the time in which the proxy waits for the other side does not
// count. It adds up intervals, so neither does a pause of the proxy's machine.
type silenceMeter struct {
	source  *source
	steps   uint64
	silence time.Duration
}

// measure must be called once in each watchInterval.
func (m *silenceMeter) measure() (hasRead bool) {
	steps := m.source.steps.Load()
	hasRead = steps != m.steps
	m.steps = steps
	if isWaiting := steps%2 == 1; isWaiting && !hasRead {
		m.silence += watchInterval
	} else {
		m.silence = 0
	}
	return hasRead
}

// task is work that may block, of which at most one runs.
type task struct{ isRunning atomic.Bool }

func (t *task) start(work func()) {
	if t.isRunning.CompareAndSwap(false, true) {
		go func() {
			defer t.isRunning.Store(false)
			work()
		}()
	}
}

// watch pings both sides until ctx ends, and closes one that is gone.
func (s *session) watch(ctx context.Context, l *link) {
	node := silenceMeter{source: l.in}
	program := silenceMeter{source: s.in}
	pings := nodePinger{session: s, link: l, pingedAt: time.Now()}
	var checkNode, pingProgram task
	ticker := time.NewTicker(watchInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		switch hasRead := node.measure(); {
		case hasRead:
			s.proxy.nodes.markHeard(l.facts.Name)
		case node.silence >= maxNodeSilence:
			s.leave(l, "the connection has been silent for two minutes")
		case node.silence >= suspectSilence && !s.proxy.nodes.wasHeardRecently(l.facts.Name):
			checkNode.start(func() { s.leaveIfFrozen(ctx, l) })
		}
		pings.pingIfDue()

		// A publisher takes no share of a queue group, and may read nothing while it rests.
		if !s.hasSubscribed.Load() {
			continue
		}
		program.measure()
		switch intervals := int(program.silence / programPingInterval); {
		case intervals > s.proxy.options.PingMax:
			s.reportProgram(fmt.Errorf("the subscriber hasn't answered a ping for %s, so the proxy is disconnecting it. To wait longer, "+
				"raise --ping-max", program.silence))
			s.closeProgram()
		case intervals > 0 && program.silence%programPingInterval == 0:
			pingProgram.start(func() { s.toProgram.insert(fixed(pingLine)) })
		}
	}
}

func (s *session) leaveIfFrozen(ctx context.Context, l *link) {
	steps := l.in.steps.Load()
	if s.proxy.nodes.isFrozen(ctx, l.nodeConn, s.proxy.login) && l.in.steps.Load() == steps {
		s.leave(l, "this node does not respond, but another node does")
	}
}

func (s *session) leave(l *link, why string) {
	s.proxy.log.warn(nodeErrors, "disconnected from node %s: %s", l.address, why)
	l.close()
}
