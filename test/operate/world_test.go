// Package operate tests what an operator relies on: unibusctl, backups, certificates,
// alerts, and a cluster that works without one of its machines.
package operate

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// world is a team.World with methods that only the tests of this package need.
type world struct{ *team.World }

func newWorld(t testing.TB, o cluster.Options) *world {
	t.Helper()
	return &world{team.Start(t, o)}
}

// connectRoomsAccount connects to the account that stores the contents of rooms, with the membership service's credentials.
func connectRoomsAccount(t testing.TB, c *cluster.Cluster) *nats.Conn {
	t.Helper()
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: c.URLs(c.NATSURL), SeedFile: c.Seed("membership-bus"), CAFile: c.CA(), Name: "test-rooms", Inbox: "_INBOX_membership", Timeout: 5 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc
}

// dict is a JSON object.
type dict = map[string]any

// waitForSubscriber waits until a client has subscribed to a plain room, which keeps no message for those who come late.
func (w *world) waitForSubscriber(t *testing.T, room bus.RoomID) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "a subscriber of room "+string(room), func() error {
		for _, i := range w.Nodes() {
			body, err := w.Monitor(t.Context(), i, "/connz?subs=1")
			if err != nil || strings.Contains(string(body), `"room.`+string(room)+".") {
				return err
			}
		}
		return errors.New("there is none")
	})
}
