package monitoring

import (
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

const congestionAlert = "UnibusLinkCongested"

// A link with a long queue raises its alert, until it is well again. Unlike the faults of TestAlerts, it needs networks.
func TestCongestedLinkAlert(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{Networks: true})
	p := m.prometheus(t, shortForDuration)
	cluster.WaitReady(t, time.Minute, "all targets to be scraped", func() error { return p.targetsUp(6) })
	m.SetPathsFrom(3, cluster.Path{RoundTrip: 1500 * time.Millisecond})
	cluster.WaitFor(t, time.Minute, congestionAlert, func() error { return p.checkFiring(congestionAlert) })
	m.SetPathsFrom(3, cluster.Path{})
	cluster.WaitFor(t, 3*time.Minute, congestionAlert+" to end", func() error { return p.checkResolved(congestionAlert) })
}
