package hook

import "testing"

// Nodes of every release must derive the same message ID from a truncated payload.
func TestExcerptOfATruncatedFieldBeginsWithItsValue(t *testing.T) {
	payload := parseAlertmanager([]byte(`{"receiver":"ops","alerts":[{"status":"firing","labels":{"alertname":"Disk"}}],"groupLabels":{"alertna`))
	if want := `{"alertna`; payload == nil || payload.Unread != want {
		t.Errorf("got %+v, want the excerpt %s", payload, want)
	}
}
