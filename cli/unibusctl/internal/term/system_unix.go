//go:build unix

package term

import (
	"os/signal"
	"syscall"
)

// ignoreSIGTTIN makes terminal reads fail while the process is in the background, instead of stopping it.
func ignoreSIGTTIN() { signal.Ignore(syscall.SIGTTIN) }
