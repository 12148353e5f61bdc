{{ config(materialized='incremental', incremental_strategy='merge', unique_key='device') }}
select device, watts from {{ ref('readings') }} where day = {{ var('day') }}
