package connevents

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// accountPollInterval is shorter than it takes to remove an account and add it again.
const accountPollInterval = time.Second

// ForgetRemovedAccounts drops the events of each application account that disappears from the local server, until ctx is
// canceled. Otherwise, a team that later gets an account of the same name would see them.
func (t *Tracker) ForgetRemovedAccounts(ctx context.Context) {
	hasExisted := map[bus.AppAccount]bool{}
	for tick.Pause(ctx, accountPollInterval) == nil {
		existing, err := readAccounts(ctx, t.cfg.Monitor)
		if err != nil {
			continue // the server is restarting
		}

		for account := range existing {
			hasExisted[account] = true
		}
		if len(existing) < len(hasExisted) { // keep dropping, because other nodes may still have the account, or its events
			t.events.drop(func(e event) bool { return hasExisted[e.Account] && !existing[e.Account] })
		}
	}
}

// readAccounts returns the application accounts that the server has.
func readAccounts(ctx context.Context, monitor *sys.Monitor) (map[bus.AppAccount]bool, error) {
	ctx, cancel := context.WithTimeout(ctx, accountPollInterval)
	defer cancel()
	var list struct {
		Accounts []string `json:"accounts"`
	}
	if err := monitor.Read(ctx, "/accountz", &list); err != nil {
		return nil, err
	}

	accounts := map[bus.AppAccount]bool{}
	for _, name := range list.Accounts {
		if account, isApp := bus.AppAccountOf(name); isApp {
			accounts[account] = true
		}
	}
	return accounts, nil
}

// drop removes the events that match.
func (l *eventLog) drop(match func(event) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, h := range l.users {
		h.events = slices.DeleteFunc(h.events, match)
	}
}
