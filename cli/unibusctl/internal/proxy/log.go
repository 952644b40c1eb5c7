package proxy

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"unibus.internal/internal/natsd/sys"
)

// Log receives the proxy's messages for its operator. It must be safe for concurrent use.
type Log interface {
	Infof(format string, args ...any)
	WarnAlways(format string, args ...any)
}

// Clients retry forever, and anyone who can connect can cause warnings. So within one warningInterval no warning is
// repeated, and each kind is limited to maxWarnings.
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
	headerErrors
	warningKinds // the number of kinds
)

// limitedLog is a Log that rate-limits warnings.
type limitedLog struct {
	Log

	mu                  sync.Mutex
	intervalStart       time.Time
	printed             [warningKinds][]string
	lastReportedSuccess bool // the last line about logins said that they work
}

func (l *limitedLog) warn(kind warningKind, format string, args ...any) {
	if text := fmt.Sprintf(format, args...); l.shouldPrintWarning(kind, text) {
		l.WarnAlways("%s", text)
	}
}

// shouldPrintWarning reports whether a warning is within the rate limits, and if so, counts it as printed. In each
// warningInterval, a text is printed only once, and at most maxWarnings of each kind are printed.
func (l *limitedLog) shouldPrintWarning(kind warningKind, text string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	if time.Since(l.intervalStart) >= warningInterval {
		l.intervalStart = time.Now()
		clear(l.printed[:])
	}

	// Repeat a login failure if a success has been logged since. Otherwise, the log would still say that logins work.
	isFailureAfterSuccess := kind == loginErrors && l.lastReportedSuccess
	isRepeated := slices.Contains(l.printed[kind], text) && !isFailureAfterSuccess
	if isRepeated || len(l.printed[kind]) == maxWarnings {
		return false
	}

	l.printed[kind] = append(l.printed[kind], text)
	if isFailureAfterSuccess {
		l.lastReportedSuccess = false
	}
	return true
}

// reportLogin logs a failed login, and the first success at startup or after a failure. node is nil if err is set.
func (l *limitedLog) reportLogin(node *nodeConn, err error) {
	switch {
	case err != nil:
		l.warn(loginErrors, "the proxy cannot log in: %v", err)
	case node.facts.Account == sys.SuspendedAccount:
		l.warn(loginErrors, "%v", errSuspended)
	case l.shouldPrintSuccess():
		l.Infof("The login works.")
	}
}

func (l *limitedLog) shouldPrintSuccess() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	isNew := !l.lastReportedSuccess
	l.lastReportedSuccess = true
	return isNew
}
