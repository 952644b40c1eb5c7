package monitoring

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
)

// notification is one alert that Alertmanager has sent to its receiver.
type notification struct {
	Status              string
	Labels, Annotations map[string]string
}

// alertmanager is a real Alertmanager whose receiver is the test.
type alertmanager struct {
	address string

	mu       sync.Mutex
	received []notification
}

// startRecordingAlertmanager groups by alert name, so every notification repeats all alerts of that name that are not silenced.
func startRecordingAlertmanager(t *testing.T) *alertmanager {
	t.Helper()
	program := external.Find(t, "alertmanager", "prometheus-alertmanager")
	a := &alertmanager{address: cluster.Loopback(cluster.ReservePorts(t))}
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body struct{ Alerts []notification }
		if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		a.mu.Lock()
		defer a.mu.Unlock()
		a.received = append(a.received, body.Alerts...)
	}))
	t.Cleanup(receiver.Close)
	dir := t.TempDir()
	file := filepath.Join(dir, "alertmanager.yml")
	config := "route: {receiver: test, group_by: [alertname], group_wait: 1s, group_interval: 1s}\n" +
		fmt.Sprintf("receivers: [{name: test, webhook_configs: [{url: %q}]}]\n", receiver.URL)
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	external.Start(t, program, "--config.file="+file, "--storage.path="+dir, "--web.listen-address="+a.address, "--cluster.listen-address=")
	return a
}

func (a *alertmanager) prometheusConfig() string {
	return fmt.Sprintf("alerting: {alertmanagers: [{static_configs: [{targets: [%q]}]}]}\n", a.address)
}

// silence silences one condition for an hour.
func (a *alertmanager) silence(t *testing.T, code string) {
	t.Helper()
	body, _ := json.Marshal(dict{ // strings and times never fail
		"matchers": []dict{{"name": "condition", "value": code, "isRegex": false}},
		"startsAt": time.Now(), "endsAt": time.Now().Add(time.Hour), "createdBy": "test", "comment": "intended",
	})
	client := &http.Client{Timeout: time.Minute}
	resp, err := client.Post("http://"+a.address+"/api/v2/silences", "application/json", bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		t.Fatalf("the silence was rejected: %s", resp.Status)
	}
}

// waitFor waits for a notification about a condition. It also returns all notifications since the previous call.
func (a *alertmanager) waitFor(t *testing.T, status, code string) (found notification, all []notification) {
	t.Helper()
	cluster.WaitFor(t, 3*time.Minute, "a notification that "+code+" is "+status, func() error {
		a.mu.Lock()
		defer a.mu.Unlock()
		i := slices.IndexFunc(a.received, func(n notification) bool { return n.Status == status && n.Labels["condition"] == code })
		if i < 0 {
			return fmt.Errorf("received %v", a.received)
		}
		found, all = a.received[i], a.received
		a.received = nil
		return nil
	})
	return found, all
}
