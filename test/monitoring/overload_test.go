package monitoring

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// overloadAlert is raised only by TestOverloadedStreamIsReported.
const overloadAlert = "UnibusAppStreamOverloaded"

// A stream with one replica that drops core publishes is named by status, logs and an alert. One whose publisher waits is not.
func TestOverloadedStreamIsReported(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{Accounts: []string{"shop"}, Long: true})
	program := m.startShopProgram(t, "shopper")
	p := m.prometheus(t, shortForDuration)
	program.addStream(jetstream.StreamConfig{Name: "CALM", Replicas: 1}, 500)
	program.checkScalingAlone()
	program.addStream(jetstream.StreamConfig{Name: "FLOOD", Replicas: 1}, 0)
	m.floodUntilFull(t, program, "FLOOD", 1)

	m.waitForWords(t, "status", "shop/FLOOD is overloaded, and has dropped messages", "With one replica")
	m.waitForWords(t, "stream list", "shop/FLOOD overloaded", "shop/CALM ok")
	m.waitForWords(t, "stream show FLOOD", "up to 100000 messages", "first set three replicas in the program", "stream edit --replicas=3")
	m.waitForWords(t, "logs --inventory "+m.Inventory()+" --local "+m.Dir, "shop stream FLOOD has dropped messages")
	p.waitForAlerts(t, `{alertname="`+overloadAlert+`",stream="FLOOD"}`)
}

// checkScalingAlone shows why the advice to scale up begins with the program.
func (p *watchedProgram) checkScalingAlone() {
	unchanged := jetstream.StreamConfig{Name: "SCALED", Replicas: 1}
	changed := jetstream.StreamConfig{Name: "SCALED", Replicas: 3}
	p.addStream(unchanged, 0)
	p.addStream(changed, 1)
	if _, err := p.js.CreateStream(p.t.Context(), changed); err != nil {
		p.t.Errorf("a program that asks for three replicas: %v", err)
	}
	if _, err := p.js.CreateStream(p.t.Context(), unchanged); !errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) {
		p.t.Errorf("an unchanged program that creates its stream: %v", err)
	}
	cluster.WaitFor(p.t, time.Minute, "an unchanged program's update to undo it", func() error {
		s, err := p.js.CreateOrUpdateStream(p.t.Context(), unchanged)
		if err == nil && s.CachedInfo().Config.Replicas != 1 {
			return errors.New("it keeps its replicas")
		}
		return err
	})
}

// floodUntilFull publishes without acknowledgements, until the node reports that the stream's queue was full.
func (m *monitored) floodUntilFull(t *testing.T, p *watchedProgram, stream string, node int) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, "a full queue", func() error {
		for range 50_000 {
			if err := p.js.Conn().Publish(stream, nil); err != nil {
				return err
			}
		}
		if err := p.js.Conn().FlushTimeout(time.Minute); err != nil {
			return err
		}
		if streams, _ := m.appStreams(t, node); streams[stream].Overload.FullAt.IsZero() {
			return fmt.Errorf("%+v", streams[stream])
		}
		return nil
	})
}
