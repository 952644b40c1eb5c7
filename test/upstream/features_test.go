package upstream

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/mod/semver"

	"unibus.internal/internal/natsd/sys"
)

// The flag decides the format of ack subjects, and /varz reports its value whether or not it is configured. If this fails,
// jobs run again although they were acknowledged, and the health check does not notice.
func TestAckFormatFollowsItsFlag(t *testing.T) {
	for name, tt := range map[string]struct {
		config string
		isOn   bool
		tokens int
	}{
		"pinned":            {"feature_flags { js_ack_fc_v2: false }\n", false, 9},
		"on":                {"feature_flags { js_ack_fc_v2: true }\n", true, 11},
		"default":           {"", false, 9}, // configurations of level 8 and before rely on it
		"beside an unknown": {"feature_flags { js_ack_fc_v2: false, js_of_tomorrow: true }\n", false, 9},
	} {
		t.Run(name, func(t *testing.T) {
			s := start(t, 1, tt.config)
			admin := s.connect(t, 0, "sys")
			varz, err := sys.RequestVarz(t.Context(), admin, admin.ConnectedServerId())
			if isOn, known := varz.FeatureFlags[sys.AckFormatFlag]; err != nil || !known || isOn != tt.isOn {
				t.Errorf("/varz has the flags %v: %v", varz.FeatureFlags, err)
			}
			if subject := ackSubject(t, s); strings.Count(subject, ".")+1 != tt.tokens {
				t.Errorf("%s does not have %d tokens", subject, tt.tokens)
			}
		})
	}
}

// ackSubject stores a message, and returns the subject on which a consumer expects its acknowledgement.
func ackSubject(t *testing.T, s *servers) string {
	t.Helper()
	js, err := jetstream.New(s.connect(t, 0, "bus"))
	if err != nil {
		t.Fatal(err)
	}
	jobs, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "jobs"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := js.Publish(t.Context(), "jobs", nil); err != nil {
		t.Fatal(err)
	}
	consumer, err := jobs.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "work"})
	if err != nil {
		t.Fatal(err)
	}
	job, err := consumer.Next()
	if err != nil {
		t.Fatal(err)
	}
	return job.Reply()
}

// isBefore reports whether the server of nc is older than a release.
func isBefore(nc *nats.Conn, release string) bool {
	return semver.Compare("v"+nc.ConnectedServerVersion(), release) < 0
}

// Before 2.15.4, adding the flag that pins the format of acks needs a restart, and a server that has the flag still reloads. If this
// fails, the upgrade guide is wrong, or no certificate can be renewed without a restart.
func TestFeatureFlagsNeedARestart(t *testing.T) {
	const pin = "feature_flags { js_ack_fc_v2: false }\n"
	needsRestart := false
	reload := func(before, added string) error {
		s := start(t, 1, before)
		s.append(t, 0, added)
		admin := s.connect(t, 0, "sys")
		needsRestart = isBefore(admin, "v2.15.4")
		return sys.Reload(t.Context(), admin, admin.ConnectedServerId())
	}
	err := reload("", pin)
	isRefused := err != nil && strings.Contains(err.Error(), "FeatureFlags")
	if isRefused != needsRestart || (err != nil && !isRefused) {
		t.Errorf("a reload that adds the pin: %v", err)
	}
	if err := reload(pin, "max_connections: 100\n"); err != nil {
		t.Errorf("a reload that keeps the pin: %v", err)
	}
}
