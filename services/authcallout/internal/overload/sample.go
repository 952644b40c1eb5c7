package overload

import (
	"time"

	"unibus.internal/internal/health/pacing"
)

const (
	sampleInterval   = time.Second / samplesPerSecond
	samplesPerSecond = 2

	// A test login is fast, slow or late. Most clients give up after twice lateAfter.
	fastLogin = 250 * time.Millisecond
	slowLogin = 500 * time.Millisecond
	lateAfter = time.Second

	// burstRate is the number of new connections per second that starts the test logins.
	burstRate = 100
	// backgroundDecay is how much of sampler.background is forgotten in each sample. A steady load on other ports is
	// therefore examined again after ten seconds.
	backgroundDecay = burstRate / 10 / samplesPerSecond
	// testLoginSamples is for how many samples the test logins continue after a burst or an overload.
	testLoginSamples = 10 * samplesPerSecond
	// stormSize is the number of sudden connections after which one slow test login shows an overload. Waiting for more
	// evidence would let all those clients in a second time, when their first attempt times out.
	stormSize = 1000
)

// arrivals counts the new connections to any port of the host during some time.
type arrivals struct {
	count   int
	elapsed time.Duration
}

func (a arrivals) plus(b arrivals) arrivals {
	return arrivals{a.count + b.count, a.elapsed + b.elapsed}
}

func (a arrivals) perSecond() int {
	return int(float64(a.count) / max(a.elapsed, sampleInterval).Seconds())
}

// sample describes the node's load since the previous sample.
type sample struct {
	arrivals
	sinceFastLogin arrivals      // includes this sample's
	loginTime      time.Duration // at most lateAfter
	isOverloaded   bool
}

// sampler collects the cheapest evidence first, so that a quiet node only reads one counter.
type sampler struct {
	listPeers func() map[string]bool // returns the remote addresses on the client port
	logIn     func()

	testLoginsLeft int             // for how many more samples to make test logins
	background     int             // new connections per second that were last found to be for other ports; it decays
	calmRate       int             // new connections per second at the last fast or omitted test login
	sinceFastLogin arrivals        // since then
	latePeers      map[string]bool // remote addresses at the previous test login; nil unless that was late
}

// take returns the next sample, given the connections that the host has opened since the last one. The sample shows an
// overload if a storm has made a test login slow, or if two in a row are late while new clients keep arriving.
// isRecovering says that the node is still recovering from an overload.
func (s *sampler) take(opened arrivals, isRecovering bool) sample {
	// Make test logins only for a while after a burst of connections to the client port, or during a recovery.
	s.testLoginsLeft = max(0, s.testLoginsLeft-1)
	s.background = max(0, min(s.background-backgroundDecay, opened.perSecond()))
	if isRecovering || s.isBurst(opened.perSecond()) {
		s.testLoginsLeft = testLoginSamples
	}

	s.sinceFastLogin = s.sinceFastLogin.plus(opened)
	next := sample{arrivals: opened, sinceFastLogin: s.sinceFastLogin}
	switch {
	case s.testLoginsLeft == 0:
	case !isRecovering && s.isStorm():
		next.loginTime = s.timeLogin(slowLogin)
		next.isOverloaded = next.loginTime >= slowLogin
	default:
		next.loginTime = s.timeLogin(lateAfter)
	}

	if next.loginTime >= lateAfter {
		// Pacing never allows fewer than MinRate connections a second, and a late login takes a second. So with fewer
		// arrivals, the server is slow for some other reason and pacing would not help.
		next.isOverloaded = s.countArrivedWhileLate() >= pacing.MinRate
		return next
	}

	s.latePeers = nil
	if next.loginTime <= fastLogin {
		s.calmRate, s.sinceFastLogin = opened.perSecond(), arrivals{}
	}
	return next
}

// isStorm reports whether test logins were fast a moment ago, and stormSize connections have since arrived on top of the
// load at that time. The count includes other ports, so the client port must have that many connections too.
func (s *sampler) isStorm() bool {
	expected := int(float64(s.calmRate) * s.sinceFastLogin.elapsed.Seconds())
	return s.sinceFastLogin.elapsed <= 2*lateAfter && s.sinceFastLogin.count >= expected+stormSize && len(s.listPeers()) >= stormSize
}

// countArrivedWhileLate is called after a late test login, and counts the clients that have arrived since the previous one.
// If that one wasn't late, nobody counts, so a single late login is never an overload.
func (s *sampler) countArrivedWhileLate() (arrived int) {
	previousPeers := s.latePeers
	s.latePeers = s.listPeers()
	for peer := range s.latePeers {
		if previousPeers != nil && !previousPeers[peer] {
			arrived++
		}
	}
	return arrived
}

// isBurst reports whether opened, the new connections per second to any port of the host, is a reason to start or
// continue the test logins. To start them, the client port must have many connections too.
func (s *sampler) isBurst(opened int) bool {
	if isAlreadyTesting := s.testLoginsLeft > 0; isAlreadyTesting {
		return opened >= burstRate
	}

	// Listing the peers is expensive, so don't repeat it in every sample because another port is busy.
	if opened < s.background+burstRate {
		return false
	}
	if len(s.listPeers()) < burstRate {
		s.background = opened
		return false
	}
	return true
}

// timeLogin makes a test login, and returns how long it took. It stops waiting after limit, and then returns that.
func (s *sampler) timeLogin(limit time.Duration) time.Duration {
	began := time.Now()
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.logIn()
	}()

	select {
	case <-done:
		return time.Since(began)
	case <-time.After(limit):
		return limit
	}
}
