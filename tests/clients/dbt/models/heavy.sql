{{ config(materialized='view') }}
select device from {{ ref('totals') }} where watts > 15
