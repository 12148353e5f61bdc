{% snapshot history %}
{{ config(unique_key='device', strategy='check', check_cols=['watts']) }}
select * from {{ ref('totals') }}
{% endsnapshot %}
