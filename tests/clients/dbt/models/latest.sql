{{ config(materialized='incremental', unique_key='device') }}
select device, watts from {{ ref('readings') }} where day = {{ var('day') }}
