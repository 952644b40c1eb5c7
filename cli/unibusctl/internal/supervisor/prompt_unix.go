//go:build unix

package supervisor

import (
	"context"
	"errors"
	"time"
)

// promptInterval is how often to check whether a command is waiting for the terminal.
const promptInterval = time.Second

var errPrompt = errors.New("the command asks for input at the terminal (such as a sudo or ssh password), but it runs in the background " +
	"and can't be answered; try sudo -n or ssh -o BatchMode=yes")

// watchForPrompt calls giveUp if the shell with pid root, or any process that it started, reads from the terminal.
// Commands run in the background, so the kernel would stop such a process until the timeout. watchForPrompt also
// returns when ctx is canceled. It finds nothing without Linux's /proc.
func watchForPrompt(ctx context.Context, root int, giveUp context.CancelCauseFunc) {
	processes := newProcessSet(root)
	ticker := time.NewTicker(promptInterval)
	defer ticker.Stop()

	for !processes.waitsForTerminal {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			processes.refresh()
		}
	}
	giveUp(errPrompt)
}
