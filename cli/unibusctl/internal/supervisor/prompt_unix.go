//go:build unix

package supervisor

import (
	"context"
	"errors"
	"time"
)

// promptInterval is the time between two looks for a command that waits for the terminal.
const promptInterval = time.Second

var errPrompt = errors.New("the command asks for input at the terminal (such as a sudo or ssh password), but it runs in the background " +
	"and can't be answered; try sudo -n or ssh -o BatchMode=yes")

// watchForPrompt calls giveUp if a process of the attempt with the shell root reads from the terminal, and returns when ctx ends.
// Commands run in the background, where the kernel stops such a process until the timeout. It finds nothing without Linux's /proc.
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
