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
	// suspectSilence is how long a node can be silent before the proxy checks whether it is frozen.
	suspectSilence = 3 * time.Second
	// maxNodeSilence ends a silent link even if its node isn't frozen, as when a firewall has forgotten the connection.
	maxNodeSilence = 2 * time.Minute

	// clientPingInterval and DefaultPingMax are the nodes' ping_interval and ping_max. A node takes the proxy's pings
	// for the client's, so the proxy has to apply these itself.
	clientPingInterval = 20 * time.Second
	DefaultPingMax     = 2
)

// silenceMeter measures how long a single read from a source has been waiting. Time that the proxy spends waiting for
// the other side therefore doesn't count. The meter adds up ticks, so a pause of the proxy's host doesn't count either.
type silenceMeter struct {
	source    *source
	lastSteps uint64
	silence   time.Duration
}

// measure updates m.silence, the time for which a read on the connection has been waiting without data. It reports
// whether there has been any read activity since the last call. It must be called once in each watchInterval.
func (m *silenceMeter) measure() (hasRead bool) {
	// readSteps is incremented before and after each read, so it is odd while a read is waiting.
	steps := m.source.readSteps.Load()
	hasRead = steps != m.lastSteps
	m.lastSteps = steps

	if isWaiting := steps%2 == 1; isWaiting && !hasRead {
		m.silence += watchInterval
	} else {
		m.silence = 0
	}
	return hasRead
}

// singleTask runs work that may block in the background, one call at a time.
type singleTask struct{ isRunning atomic.Bool }

// startUnlessRunning runs work in a goroutine, unless the previous work is still running.
func (t *singleTask) startUnlessRunning(work func()) {
	if t.isRunning.CompareAndSwap(false, true) {
		go func() {
			defer t.isRunning.Store(false)
			work()
		}()
	}
}

// watch monitors the node on l and the client until ctx is canceled. It pings each when needed, and closes a connection
// whose peer has stopped responding.
func (s *session) watch(ctx context.Context, l *link) {
	nodeMeter := silenceMeter{source: l.in}
	clientMeter := silenceMeter{source: s.in}
	pinger := nodePinger{session: s, link: l, pingedAt: time.Now()}
	var frozenCheck, clientPing singleTask

	ticker := time.NewTicker(watchInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}

		switch hasRead := nodeMeter.measure(); {
		case hasRead:
			s.proxy.nodes.markHeard(l.facts.Name)
		case nodeMeter.silence >= maxNodeSilence:
			s.closeLink(l, "the connection has been silent for two minutes")
		// The node has been silent on all of the proxy's connections for a while, so check whether it is frozen.
		case nodeMeter.silence >= suspectSilence && !s.proxy.nodes.wasHeardRecently(l.facts.Name):
			frozenCheck.startUnlessRunning(func() { s.closeLinkIfFrozen(ctx, l) })
		}
		pinger.pingIfDue()

		// Only subscribers need watching, because a dead one would keep taking messages from its queue group. A
		// publisher may read nothing while it is idle, and so miss the pings.
		if !s.hasSubscribed.Load() {
			continue
		}
		clientMeter.measure()
		switch silentIntervals := int(clientMeter.silence / clientPingInterval); {
		case silentIntervals > s.proxy.options.PingMax:
			s.reportClientError(fmt.Errorf("the subscriber hasn't answered a ping for %s, so the proxy is disconnecting it. To wait longer, "+
				"raise --ping-max", clientMeter.silence))
			s.closeClient()
		case silentIntervals > 0 && clientMeter.silence%clientPingInterval == 0: // once for each full interval of silence
			clientPing.startUnlessRunning(func() { s.toClient.inject(staticOps(pingLine)) })
		}
	}
}

func (s *session) closeLinkIfFrozen(ctx context.Context, l *link) {
	steps := l.in.readSteps.Load()
	if s.proxy.nodes.isFrozen(ctx, l.nodeConn, s.proxy.login) && l.in.readSteps.Load() == steps {
		s.closeLink(l, "this node does not respond, but another node does")
	}
}

func (s *session) closeLink(l *link, reason string) {
	s.proxy.log.warn(nodeErrors, "disconnected from node %s: %s", l.address, reason)
	l.close()
}
