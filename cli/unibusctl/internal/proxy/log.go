package proxy

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus/sys"
)

// Log gets the proxy's lines for its operator. It must be safe for concurrent use.
type Log interface {
	Infof(format string, args ...any)
	WarnAlways(format string, args ...any)
}

// Libraries try again without end, and strangers can cause warnings. So within one warningInterval no warning is repeated, and each
// kind has at most maxWarnings.
const (
	warningInterval = time.Minute
	maxWarnings     = 10
)

type warningKind int

const (
	loginErrors warningKind = iota
	programErrors
	nodeErrors
	listenerErrors
	replicaErrors
	consumerErrors
	warningKinds
)

// limitedLog bounds the lines of a Log.
type limitedLog struct {
	Log

	mu          sync.Mutex
	since       time.Time
	printed     [warningKinds][]string
	saysItWorks bool // the last line about logins
}

func (l *limitedLog) warn(kind warningKind, format string, args ...any) {
	if text := fmt.Sprintf(format, args...); l.admitWarning(kind, text) {
		l.WarnAlways("%s", text)
	}
}

func (l *limitedLog) admitWarning(kind warningKind, text string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.since) >= warningInterval {
		l.since = time.Now()
		clear(l.printed[:])
	}
	endsSuccess := kind == loginErrors && l.saysItWorks
	isRepeated := slices.Contains(l.printed[kind], text) && !endsSuccess
	if isRepeated || len(l.printed[kind]) == maxWarnings {
		return false
	}
	l.printed[kind] = append(l.printed[kind], text)
	if endsSuccess {
		l.saysItWorks = false
	}
	return true
}

// reportLogin logs a failure, and the first success after one.
func (l *limitedLog) reportLogin(node *nodeConn, err error) {
	switch {
	case err != nil:
		l.warn(loginErrors, "the proxy cannot log in: %v", err)
	case node.facts.Account == sys.SuspendedAccount:
		l.warn(loginErrors, "%v", errSuspended)
	case l.admitSuccess():
		l.Infof("The login works.")
	}
}

func (l *limitedLog) admitSuccess() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	isNew := !l.saysItWorks
	l.saysItWorks = true
	return isNew
}
