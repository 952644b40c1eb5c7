package pager

import (
	"errors"
	"strings"
	"sync"
	"time"

	"unibus.internal/cli/unibusctl/internal/dialog"
)

// check identifies one of the pager's health checks, all of which must pass for its status to be "works". The constants are
// ordered by decreasing severity.
type check int

const (
	checkCluster check = iota
	checkRoom
	checkSubscription
	checkLogin
	checkSending
	checkButtons
	checkCommand
	checkAcknowledging
	checkRecipients
	checkCount
)

// status tracks the results of the pager's health checks. It logs changes and reports them to the cluster, through the pager's
// lease record. It is safe for concurrent use.
type status struct {
	dialog.Session

	mu       sync.Mutex
	problems [checkCount]error
	loggedAt [checkCount]time.Time
	report   func(error) // nil while this process stands by
}

// set records the result of check c, where a nil problem means that it passed. It logs changes and, in the active
// pager, reports the combined status.
func (s *status) set(c check, problem error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	previous := s.problems[c]
	s.problems[c] = problem
	switch {
	case problem == nil && previous != nil:
		s.Infof("this problem is now solved: %v", previous)
	case problem != nil && s.isWorthLogging(c, previous, problem):
		s.loggedAt[c] = time.Now()
		s.WarnAlways("%v", problem)
	}

	if s.report != nil {
		s.report(s.combinedProblemsLocked())
	}
}

// isWorthLogging reports whether problem, the latest failure of check c, differs enough from that check's previous
// failure to be logged. The text of a network error can differ at each attempt, so a change is logged once a minute at
// most. A changed result of the check of who gets paged is always logged, because only people cause it. The caller must
// hold mu.
func (s *status) isWorthLogging(c check, previous, problem error) bool {
	if previous == nil {
		return true
	}
	if previous.Error() == problem.Error() {
		return false
	}
	return c == checkRecipients || time.Since(s.loggedAt[c]) > time.Minute
}

func (s *status) get(c check) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.problems[c]
}

// setActive marks this process as the active pager, rather than a standby. It calls report with the pager's current
// problems, immediately and after every later check. If report is nil, the process becomes a standby and reports
// nothing.
func (s *status) setActive(report func(error)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.report = report
	if report != nil {
		report(s.combinedProblemsLocked())
	}
}

func (s *status) isActive() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.report != nil
}

// isWorking reports whether this process is the active worker, and has no problem.
func (s *status) isWorking() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.report != nil && s.combinedProblemsLocked() == nil
}

// combinedProblemsLocked returns all current problems as one error, or nil if there are none.
func (s *status) combinedProblemsLocked() error {
	var texts []string
	for _, problem := range s.problems {
		if problem != nil {
			texts = append(texts, problem.Error())
		}
	}
	if texts == nil {
		return nil
	}
	return errors.New(strings.Join(texts, "; "))
}
