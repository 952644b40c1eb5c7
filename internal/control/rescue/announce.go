package rescue

import (
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/sys"
)

// announceRestore repeatedly tells the auth services that a restore is writing users, until stop is called. During that
// time they close a connection with an unknown key instead of rejecting its login. Nothing is stored, so a restore that
// is killed leaves nothing behind.
func announceRestore(nc *nats.Conn) (stop func()) {
	// Ignore errors: if a notice is lost, the worst result is that an application's login is rejected.
	announce := func() { _ = nc.Publish(sys.RestoreNoticeSubject, nil) }
	announce()

	stopped := make(chan struct{})
	go func() {
		ticker := time.NewTicker(sys.RestoreNoticeInterval)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				announce()
			case <-stopped:
				return
			}
		}
	}()

	return func() { close(stopped) }
}
