package grants

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// conn list --subject shows exactly the connections of one account whose subscriptions match.
func TestConnListBySubject(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.GrantWorld{T: t, World: team.Start(t, cluster.Options{Accounts: []string{"shop", "other"}})}
	w.WriteAdminSeed(w.Admin)
	for name, subject := range map[string]string{"exact": "orders.new", "wide": "orders.>", "elsewhere": "pay.new", "idle": ""} {
		nc := enterShop(w, grantNew(w, name, "--full"))
		if subject != "" {
			team.NoError(t, errorOf(nc.SubscribeSync(subject)))
			team.NoError(t, nc.Flush())
		}
	}
	for args, want := range map[string]string{
		"--account shop --subject orders.new":             "exact wide",
		"--account shop --subject orders.old":             "wide",
		"--account shop --subject *.new --direct":         "elsewhere exact wide",
		"--account shop --subject >":                      "elsewhere exact wide",
		"--account shop --subject orders.new --user wide": "wide",
		"--account shop --subject none":                   "",
		"--account other --subject orders.new":            "",
	} {
		var list bus.ConnectionList
		team.NoError(t, json.NewDecoder(strings.NewReader(w.Want(0, "conn list --json "+args))).Decode(&list))
		var names []string
		for _, c := range list.Connections {
			names = append(names, string(c.Handle))
		}
		if slices.Sort(names); strings.Join(names, " ") != want || list.Servers != "3/3" {
			t.Errorf("conn list %s has %q from %s servers, want %q", args, names, list.Servers, want)
		}
	}
	w.Want(2, "conn list --subject orders.new", "--account")
	w.Want(1, "conn list --account shop --subject a..b", "not a valid subject")
	w.Want(1, "conn list --account shpo --subject a", "shpo")
}
