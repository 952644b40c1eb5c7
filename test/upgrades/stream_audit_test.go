package upgrades

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// useStreamAudit returns a function that asks to delete a stream, and one that checks that only the requests after the finish of
// the upgrade are in the audit log.
func useStreamAudit(t *testing.T, w *team.World) (request, check func()) {
	t.Helper()
	p := w.AddUser("remover")
	team.MustSucceed(t, team.RetryCommand(func() cluster.Result { return w.CLI("account", "grant", "shop", "remover") }))
	requestDelete := func(stream string) error {
		nc, err := w.Dial(1, append(p.Options(w.CA()), nats.Token("APP_shop"), nats.NoReconnect())...)
		if err != nil {
			return err
		}
		defer nc.Close()
		_, err = nc.Request("$JS.API.STREAM.DELETE."+stream, nil, 5*time.Second)
		return err
	}
	request = func() {
		cluster.WaitFor(t, time.Minute, "an answer to a delete", func() error { return requestDelete("EARLY") })
	}
	return request, func() {
		cluster.WaitFor(t, time.Minute, "a delete in the audit log", func() error {
			if err := requestDelete("LATE"); err != nil {
				return err
			}
			r := w.CLI("audit", "list", "--account", "shop", "--action", "stream.delete")
			if strings.Contains(r.Stdout, "EARLY") {
				t.Fatalf("a delete was recorded before the finish: %+v", r)
			}
			if !strings.Contains(r.Stdout, "stream LATE") {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
	}
}
