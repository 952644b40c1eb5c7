package sys

// AckFormatFlag is the feature flag with which nats-server adds two tokens to the subjects of acknowledgements. It must be
// off: the mappings that lead these subjects through the gateway would not match, and every job would run again.
const AckFormatFlag = "js_ack_fc_v2"
