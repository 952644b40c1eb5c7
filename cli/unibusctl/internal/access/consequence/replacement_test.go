package consequence

import (
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
)

// Each new credential is created before the old one ends, and tokens are replaced before a key that they may depend on.
func TestStepsOverlapOldAndNewCredentials(t *testing.T) {
	created := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	left := bus.Credentials{
		Keys: []bus.UserInfo{{Handle: "orders", Role: bus.Member}, {Handle: "deploy", Role: bus.Admin}},
		Tokens: []bus.LoginTokenInfo{
			{ID: "01", Handle: "orders", Name: "prod", CreatedAt: created, ExpiresAt: new(created.AddDate(0, 0, 30))},
			{ID: "02", Handle: "site", Account: "edge", Leaf: true},
			{ID: "03", Handle: "mailer", Successor: "04"},
		},
	}
	var got []string
	for _, note := range Describe(bus.Consequences{Left: left}) {
		if note.IsStep {
			got = append(got, note.Command)
		}
	}
	want := []string{
		"unibusctl token rotate 01",
		"unibusctl token revoke 01",
		"unibusctl token rotate 02 --out site-new",
		"unibusctl token revoke 02",
		"unibusctl token revoke 03",
		"unibusctl credential create orders-2 --like orders",
		"unibusctl user set orders --no-key",
		"unibusctl credential create orders --replace",
		"unibusctl credential create deploy-2 --like deploy",
		"unibusctl user revoke deploy",
		"unibusctl credential create deploy --replace",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
}

func TestReplacementTokenKeepsItsLifetime(t *testing.T) {
	const day = 24 * time.Hour
	created := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	for lifetime, want := range map[time.Duration]string{time.Hour: "1h", day - time.Second: "1d", 57*day + 9*time.Hour: "57d"} {
		got := CreateTokenCommand(bus.LoginTokenInfo{Handle: "web", Account: "shop", CreatedAt: created, ExpiresAt: new(created.Add(lifetime))})
		if got != "unibusctl token create --user web --account shop --expires "+want {
			t.Errorf("for a lifetime of %s: %s", lifetime, got)
		}
	}
}
