{{ config(materialized='table', indexes=[{'columns': ['device'], 'unique': true}], persist_docs={'relation': true}) }}
select device, sum(watts) as watts from {{ ref('readings') }} where day <= {{ var('day') }} group by device
