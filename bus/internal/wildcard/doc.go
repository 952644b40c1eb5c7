// Package wildcard matches and validates the patterns of subjects and topics. A pattern consists of tokens that are separated
// by dots: * matches any one token, and a final > one or more.
//
// The programs use unibus.internal/internal/wildcard, which this module must not import. A test there compares the two.
package wildcard
