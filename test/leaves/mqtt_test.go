package leaves

import (
	"errors"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// Devices with the users of the guide send to the cluster, and get its commands.
func TestMQTTDevices(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	publish := external.Find(t, "mosquitto_pub", "mosquitto-clients")
	w := start(t, cluster.Options{})
	dir := w.siteDir("store7", "--mqtt")
	port := strconv.Itoa(cluster.ReservePorts(t))
	_, users, _ := strings.Cut(cluster.ReadRepositoryFile(t, "docs/programs/leaf-nodes.md"), `1883" }`)
	users, _, _ = strings.Cut(users, "```")
	external.EditSiteFile(t, dir, "site.conf", `1883" }`, port+`" }`+users)
	external.StartSite(t, w.server(), dir).WaitForLink()
	device := func(password string, args ...string) []string {
		return append([]string{"-h", "127.0.0.1", "-p", port, "-q", "1", "-u", "scale", "-P", password}, args...)
	}

	office := w.client(1, "office", "shop")
	sales, err := office.SubscribeSync("sales.store7.scale")
	must(t, err)
	sessions, err := office.SubscribeSync("$MQTT.>")
	must(t, err)
	send := func(password string) error {
		return exec.CommandContext(t.Context(), publish, device(password, "-t", "sales/store7/scale", "-m", "500 g", "-r")...).Run()
	}
	cluster.WaitFor(t, patience, "the device's message", func() error {
		sendErr := send("ANOTHER ONE")
		_, err := sales.NextMsg(time.Second)
		return errors.Join(sendErr, err)
	})
	if send("wrong") == nil {
		t.Error("the site admits a wrong password")
	}
	display := external.Start(t, external.Find(t, "mosquitto_sub", "mosquitto-clients"), device("ANOTHER ONE", "-t", "commands/store7/+", "-C", "1")...)
	cluster.WaitFor(t, patience, "the command", func() error {
		must(t, office.Publish("commands.store7.scale", []byte("tare")))
		if shown := cluster.Tail(display, 3); !strings.Contains(shown, "tare") {
			return errors.New("the device shows " + shown)
		}
		return nil
	})
	if m, err := sessions.NextMsg(0); err == nil {
		t.Errorf("%s has left the site", m.Subject)
	}
}
