// Package departed reports the working secrets that revoked, suspended and expired users know, until each has been
// replaced, ended or kept. The API and the metric share this list, which is computed from memory on each call.
package departed

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

// AttentionItems returns an item for each user without access who knows an undecided secret.
func AttentionItems(state access.State) (items []bus.AttentionItem) {
	for _, d := range change.DepartedUsers(state) {
		count := record.CountSecrets(d.Undecided)
		if count == 0 {
			continue
		}

		status := "is " + string(d.User.Status)
		if d.User.Status == bus.Active {
			status = "has expired"
		}
		secrets := fmt.Sprintf("%d secrets that still work", count)
		if count == 1 {
			secrets = "a secret that still works"
		}
		items = append(items, bus.AttentionItem{
			Kind: bus.AttentionKnownSecrets, User: d.User.Handle, What: fmt.Sprintf("%s %s, but knows %s.", d.User.Handle, status, secrets),
			Next: bus.Command("unibusctl user secrets %s", d.User.Handle),
		})
	}
	return items
}

// NewCollector returns the collector of the metric that counts the users in AttentionItems.
func NewCollector(state func() access.State) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "unibus_departed_users_with_secrets",
		Help: "Revoked, suspended or expired users who know a working key, token, webhook secret or invite that no admin has chosen to keep.",
	}, func() float64 { return float64(len(AttentionItems(state()))) })
}
