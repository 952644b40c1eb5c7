package rescue

import (
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/sys"
)

// announceRestore tells the auth services that users are being written, until stop is called. Nothing is stored, so a restore that
// is killed leaves nothing behind. If a notice is lost, the worst result is that a program's login is refused, so an error does
// not stop the restore.
func announceRestore(nc *nats.Conn) (stop func()) {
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
