package sys

// AckFormatFlag is the feature flag with which nats-server adds two tokens to the subjects of acknowledgements. It must
// be off. Otherwise the mappings that route these subjects through the unibus gateway wouldn't match, and every job
// would run again.
const AckFormatFlag = "js_ack_fc_v2"
