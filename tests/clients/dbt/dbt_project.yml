name: plant
profile: plant
flags:
  send_anonymous_usage_stats: false
