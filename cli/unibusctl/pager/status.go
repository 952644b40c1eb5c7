package pager

import (
	"errors"
	"strings"
	"sync"
	"time"

	"unibus.internal/cli/unibusctl/term"
)

// check is something that must be in order for the pager to have the status works. The most serious comes first.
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

// status collects the pager's problems, logs their changes, and passes them to the forwarder's record. It is safe
// for concurrent use.
type status struct {
	*term.Console

	mu       sync.Mutex
	problems [checkCount]error
	loggedAt [checkCount]time.Time
	report   func(error) // nil while this process stands by
}

// set records the result of a check.
func (s *status) set(c check, problem error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	was := s.problems[c]
	s.problems[c] = problem
	switch {
	case problem == nil && was != nil:
		s.Infof("solved: %v", was)
	case problem != nil && (was == nil || was.Error() != problem.Error() && (c == checkRecipients || time.Since(s.loggedAt[c]) > time.Minute)):
		s.loggedAt[c] = time.Now()
		s.WarnAlways("%v", problem)
	}
	if s.report != nil {
		s.report(s.join())
	}
}

func (s *status) get(c check) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.problems[c]
}

// setActive passes each change to report from now on. nil means that this process stands by.
func (s *status) setActive(report func(error)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.report = report; report != nil {
		report(s.join())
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
	return s.report != nil && s.join() == nil
}

func (s *status) join() error {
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
