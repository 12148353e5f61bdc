models:
  - name: totals
    description: Power by device
    columns:
      - name: device
        data_tests: [unique, not_null]
