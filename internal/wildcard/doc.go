// Package wildcard matches and validates subject and topic patterns. As in NATS, a pattern consists of dot-separated tokens,
// where * matches any one token and a final > matches one or more.
//
// The bus module can't import other modules in this repository, so it has its own copy in bus/internal/wildcard. Change both
// together: TestBusAgrees checks that they behave the same.
package wildcard
