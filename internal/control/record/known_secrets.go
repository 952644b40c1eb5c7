package record

import (
	"time"

	"unibus.internal/bus"
)

// OldSecretEnd returns when the last secret that a renewal of the webhook has replaced stops working. It returns nil if
// only the newest secret works.
func OldSecretEnd(h bus.HookInfo) (end *time.Time) {
	for i, secret := range h.Secrets {
		if i == 1 || (i > 1 && ExpiresLater(secret.Until, end)) {
			end = secret.Until
		}
	}
	return end
}
